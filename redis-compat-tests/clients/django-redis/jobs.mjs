// The BullMQ part of program.py. Each line of the input runs one job. Until the input ends, another
// queue has an active job, which holds a lock, and a backlog. Prints the number of completed jobs.

import { once } from "node:events";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

// The packages are installed in the working directory.
const { Queue, Worker } = createRequire(`${process.cwd()}/`)("bullmq");

const [host, port, backlog] = process.argv.slice(2);
const connection = { host, port: Number(port) };
// No lock expires on a slow machine.
const options = { connection, lockDuration: 3_600_000 };
let completed = 0;

const reports = new Queue("reports", { connection });
for (let number = 0; number < Number(backlog); number++) await reports.add("build", { number });
const slowWorker = new Worker("reports", null, options);
let active = await slowWorker.getNextJob("token");

const mail = new Queue("mail", { connection });
const worker = new Worker("mail", async () => {}, options);
for await (const line of createInterface({ input: process.stdin })) {
  await Promise.all([once(worker, "completed"), mail.add("send", line)]);
  console.log(++completed);
}

for (let number = 0; active?.data.number === number; number++, completed++) {
  await active.moveToCompleted("built", "token", false);
  active = await slowWorker.getNextJob("token", { block: false });
}
console.log(completed);
await Promise.all([worker, slowWorker, mail, reports].map((it) => it.close()));
