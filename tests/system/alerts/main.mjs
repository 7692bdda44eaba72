// Stages incidents on real nodes, and checks the alerts and the findings of `tidings doctor`.
import { runChecks } from "../../clients/lib/check.mjs";
import "./mongodb.mjs";
import "./cluster.mjs";
import "./clients.mjs";

await runChecks({ concurrency: 2, deadlineMs: 300_000 });
