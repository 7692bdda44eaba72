import { Agent } from "node:http";
import { Agent as SecureAgent } from "node:https";

/**
 * An agent for one connection to a node. With `agent: false`, Node makes one of the kind of the global agent, which an
 * application may have replaced by that of a proxy.
 */
export function singleUse(protocol: string | null | undefined): Agent {
  return protocol === "https:" ? new SecureAgent() : new Agent();
}
