// Works under a lock until the file `done` exists, or the lock is lost.
import { existsSync } from "node:fs";
import { argv, stdout } from "node:process";
import { setTimeout } from "node:timers/promises";

import { locked } from "./locked.js";

await locked(argv[2], async (fence, lost) => {
  stdout.write(`${fence}\n`);
  while (!lost.aborted && !existsSync("done")) await setTimeout(10);
  stdout.write(lost.aborted ? "stopped\n" : "finished\n");
});
