// Measures uncontended pairs of lock and unlock with Node's lock libraries. All drivers in bench/peers take the
// same arguments and print the same JSON line.
"use strict";

const Redis = require("ioredis");

const EXPIRY_MS = 8000;

/** For each library: a function that makes a pair of lock and unlock. */
const LIBRARIES = {
  redlock: (clients) => withRedlock(new (require("redlock").default)(clients)),
  "@sesamecare-oss/redlock": (clients) =>
    withRedlock(new (require("@sesamecare-oss/redlock").Redlock)(clients)),
  "redis-semaphore": (clients) => {
    const { Mutex, RedlockMutex } = require("redis-semaphore");
    return async (name) => {
      const options = { lockTimeout: EXPIRY_MS };
      const mutex =
        clients.length === 1
          ? new Mutex(clients[0], name, options)
          : new RedlockMutex(clients, name, options);
      await mutex.acquire();
      await mutex.release();
    };
  },
};

function withRedlock(redlock) {
  return async (name) => {
    const lock = await redlock.acquire([name], EXPIRY_MS);
    await lock.release();
  };
}

/** Returns the time of each pair in microseconds. A task locks only its own names, one after the other. */
async function measure(pair, tasks, names, seconds) {
  const times = [];
  const end = performance.now() + seconds * 1000;
  const run = async (task) => {
    for (let n = 0; ; n++) {
      const begun = performance.now();
      if (begun >= end) return;
      await pair(`peers:${task + tasks * (n % Math.floor(names / tasks))}`);
      times.push((performance.now() - begun) * 1000);
    }
  };
  await Promise.all(Array.from({ length: tasks }, (_, task) => run(task)));
  return times;
}

async function main() {
  const [library, tasks, seconds, names, ...addresses] = process.argv.slice(2);
  if (!(library in LIBRARIES) || addresses.length === 0) {
    throw new Error(`usage: main.js ${Object.keys(LIBRARIES).join("|")} TASKS SECONDS NAMES HOST:PORT...`);
  }
  const clients = addresses.map((address) => new Redis(`redis://${address}`));
  const pair = LIBRARIES[library](clients);
  await measure(pair, +tasks, +names, +seconds); // Warms up.
  const begun = performance.now();
  const spent = process.cpuUsage();
  const times = await measure(pair, +tasks, +names, +seconds);
  const took = (performance.now() - begun) / 1000;
  const { user, system } = process.cpuUsage(spent);
  times.sort((a, b) => a - b);
  const quantile = (share) => times[Math.floor(share * (times.length - 1))];
  console.log(
    JSON.stringify({
      pairs: times.length,
      seconds: took,
      p50_us: quantile(0.5),
      p99_us: quantile(0.99),
      cpu_us: (user + system) / times.length,
    }),
  );
  process.exit(0); // Open connections keep the process alive.
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
