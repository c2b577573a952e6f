// Holds a lock from Node.js through `redsync hold`. The signal `lost` fires if the lock is lost.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

/** @type {(name: string, work: (fence: number, lost: AbortSignal) => Promise<void>) => Promise<void>} */
export async function locked(name, work) {
  const hold = spawn("redsync", ["hold", "--", name], { stdio: ["pipe", "pipe", "inherit"] });
  const lost = new AbortController();
  const ended = once(hold, "close").then(() => lost.abort());
  try {
    const line = await Promise.race([once(createInterface(hold.stdout), "line"), ended]);
    const held = line && JSON.parse(line[0]);
    if (held?.scope === "user") throw new Error("redsync has found no nodes");
    if (held) await work(held.fence, lost.signal);
  } finally {
    hold.stdin.on("error", () => {}).end("release\n");
    await ended;
  }
  if (hold.exitCode !== 0) throw new Error(`redsync hold: exit status ${hold.exitCode ?? hold.signalCode}`);
}
