// Stages incidents on real nodes, and checks the alerts and the findings of `tidings doctor`.
// needs: long, nodes=4
import { runChecks } from "../../clients/lib/check.mjs";
import "./mongodb.mjs";
import "./cluster.mjs";
import "./clients.mjs";

await runChecks({ deadlineMs: 300_000 });
