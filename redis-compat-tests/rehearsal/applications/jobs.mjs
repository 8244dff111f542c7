// A BullMQ producer and worker with default settings. jobs.py controls them and checks the results.
// Each line of the input is a request, and each line of the output is a reply or an event.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

// The packages are installed in the working directory.
const require = createRequire(`${process.cwd()}/`);
const { Queue, Worker } = require("bullmq");
const { Cluster, Redis } = require("ioredis");

const say = (...line) => console.log(JSON.stringify(line));
// Closing a worker aborts its connections, which can cause errors.
const report = (error) => worker?.closing || say("error", `${error.code ?? ""} ${error}`);

function connect({ kind, host, ports, name, password, tls: files }) {
  const paths = [files.ssl_ca_certs, files.ssl_certfile, files.ssl_keyfile];
  const [ca, cert, key] = paths.map((path) => readFileSync(path));
  const tls = { ca, cert, key };
  // BullMQ requires the last option.
  const options = { password, tls, maxRetriesPerRequest: null };
  const nodes = ports.map((port) => ({ host, port }));
  if (kind === "cluster") {
    return new Cluster(nodes, {
      redisOptions: options,
      // The default of 1 s includes the TLS handshake. On a busy machine, Redis exceeds it too.
      slotsRefreshTimeout: 10_000,
      // BullMQ 6.7 reconnects when BZPOPMIN is overdue, and waits for `connect()`. ioredis 5.11
      // never settles that promise if its ready check picks a dead primary, also with Redis.
      enableReadyCheck: false,
    });
  }
  if (kind === "server") return new Redis({ ...nodes[0], ...options });
  const discovery = { name, sentinels: nodes, sentinelTLS: tls, enableTLSForSentinelMode: true };
  return new Redis({ ...discovery, ...options });
}

let queue, worker;
const requests = {
  async connect(endpoint) {
    const connection = connect(endpoint).on("error", report);
    const work = async (job) => say("ran", job.id, job.attemptsStarted, job.data);
    queue = new Queue("{mail}", { connection }).on("error", report);
    worker = new Worker("{mail}", work, { connection }).on("error", report);
  },
  async add(jobId, text, delay) {
    await queue.add("send", text, { jobId, delay, removeOnComplete: 100 });
  },
  state: (id) => queue.getJobState(id),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...args] = JSON.parse(line);
  requests[name](...args).then(
    (value) => say("reply", value, null),
    (error) => say("reply", null, String(error)),
  );
}
// A worker cannot finish its job on a demoted primary. Like a service manager, limit the wait.
setTimeout(() => process.exit(0), 1000);
await worker?.close();
process.exit(0);
