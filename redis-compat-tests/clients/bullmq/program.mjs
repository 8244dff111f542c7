// Tests BullMQ with a shop's jobs, standalone and in a cluster: workers, retries, delays,
// priorities, flows, a schedule and a rate limit. In the mode `sentinel`, it adds and processes jobs.

import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { Cluster, Redis } from "ioredis";

import { attempt, say, sleep } from "./transcript.mjs";

const [mode, host, port] = [process.argv[2], process.argv[3], Number(process.argv[4])];

function connection() {
  return mode === "cluster"
    ? new Cluster([{ host, port }], { redisOptions: { maxRetriesPerRequest: null } })
    : new Redis({ host, port, maxRetriesPerRequest: null });
}

async function sentinel() {
  const timeout = Number(process.env.CLIENT_TIMEOUT_MS);
  const timeouts = timeout ? { socketTimeout: timeout, sentinelCommandTimeout: timeout, connectTimeout: timeout } : {};
  const sentinels = host.split(",").map((host) => ({ host, port }));
  const options = { name: "mymaster", sentinels, maxRetriesPerRequest: null, ...timeouts };
  const report = (error) => console.log(`-event: ${JSON.stringify(String(error))}`);
  const connection = new Redis(options).on("error", report);
  const jobs = new Queue("jobs", { connection }).on("error", report);
  new Worker("jobs", (job) => connection.sadd("BullMQ", job.data), {
    connection,
    concurrency: 4,
    // The blocking command of an idle worker must return within socketTimeout.
    drainDelay: 0.5,
    // A job stalls if the reply that hands it to the worker is lost. Retry it soon, and every time.
    lockDuration: 2000,
    stalledInterval: 1000,
    maxStalledCount: 1000,
  }).on("error", report);
  process.stdin.on("end", () => process.exit(0)).resume();
  for (let number = 0; ; number++) {
    try {
      await jobs.add("record", number, { removeOnComplete: true });
      console.log(`+BullMQ ${number}`);
    } catch (error) {
      console.log(`-${error.name}: ${JSON.stringify(error.message)}`);
    }
    await sleep(20);
  }
}

if (mode === "sentinel") await sentinel();

const shared = connection();
// In a cluster, a hash tag keeps the keys of all queues in one slot.
const prefix = mode === "cluster" ? "{shop}" : "shop";
const parts = [];

function part(Kind, ...options) {
  const made = new Kind(...options);
  parts.push(made);
  return made;
}

const queue = (name, options = {}) => part(Queue, name, { connection: shared, prefix, ...options });
const worker = (name, work, options = {}) => part(Worker, name, work, { connection: connection(), prefix, drainDelay: 1, ...options });

/** Waits until the worker has completed or permanently failed the given number of jobs. */
function ended(worker, count) {
  return new Promise((resolve) => {
    const seen = [];
    const note = (outcome) => (job, result) => {
      seen.push([job.name, outcome, job.attemptsMade, result]);
      if (seen.length === count) resolve(seen);
    };
    worker.on("completed", note("completed"));
    worker.on("failed", (job, error) => job.attemptsMade >= (job.opts.attempts ?? 1) && note("failed")(job, error));
  });
}

async function orders() {
  const orders = queue("orders", { defaultJobOptions: { attempts: 2, backoff: { type: "fixed", delay: 50 } } });
  const events = part(QueueEvents, "orders", { connection: connection(), prefix });
  await events.waitUntilReady();
  await attempt("add", async () => (await orders.add("order", { item: "tea" })).id);
  await attempt("add bulk", async () =>
    (await orders.addBulk([1, 2, 3].map((n) => ({ name: `bulk-${n}`, data: { n } })))).map((job) => job.id));
  await orders.add("urgent", {}, { priority: 1 });
  await orders.add("whenever", {}, { priority: 9 });
  await orders.add("later", {}, { delay: 300 });
  await orders.add("shaky", { fails: 1 });
  await orders.add("broken", { fails: 2 });
  await attempt("add twice with one id", async () => {
    await orders.add("once", {}, { jobId: "mine" });
    return (await orders.add("once", {}, { jobId: "mine" })).id;
  });
  await attempt("deduplicated", async () => {
    const first = await orders.add("single", {}, { deduplication: { id: "d" } });
    const second = await orders.add("single", {}, { deduplication: { id: "d" } });
    return first.id === second.id;
  });
  await attempt("counts before", () => orders.getJobCounts());
  const packer = worker("orders", async (job) => {
    await job.updateProgress(50);
    await job.log("packed");
    if (job.data.fails > job.attemptsMade) throw new Error("out of stock");
    return { packed: job.name };
  });
  const seen = await ended(packer, 11);
  say("outcomes", seen.map((outcome) => JSON.stringify(outcome)).sort());
  say("order of those without a delay", seen.map(([name]) => name).filter((name) => !["later", "shaky", "broken"].includes(name)));
  await attempt("counts after", () => orders.getJobCounts());
  await attempt("a result", async () => (await orders.getJob("1")).returnvalue);
  await attempt("its log", () => orders.getJobLogs("1"));
  const awaited = await orders.add("awaited", {});
  await attempt("waits until finished", () => awaited.waitUntilFinished(events, 10_000));
  await attempt("retries what failed", async () => {
    const [failed] = await orders.getFailed();
    const again = ended(packer, 1);
    await failed.retry();
    return again;
  });
  await orders.pause();
  await orders.add("held", {});
  await attempt("paused", async () => [await orders.isPaused(), await orders.getWaitingCount()]);
  const resumed = ended(packer, 1);
  await orders.resume();
  say("resumed", await resumed);
  await attempt("workers", () => orders.getWorkersCount());
}

async function flows() {
  worker("parcels", async (job) => `${job.name} in`);
  const shipper = worker("shipments", async (job) => Object.values(await job.getChildrenValues()).sort());
  const shipped = ended(shipper, 1);
  const flow = part(FlowProducer, { connection: shared, prefix });
  await flow.add({
    name: "shipment",
    queueName: "shipments",
    children: ["cup", "pot"].map((name) => ({ name, queueName: "parcels", data: {} })),
  });
  say("a parent after its children", await shipped);
}

async function schedules() {
  const reports = queue("reports");
  const reporter = worker("reports", async (job) => job.data.kind);
  const twice = ended(reporter, 2);
  await reports.upsertJobScheduler("often", { every: 200 }, { name: "report", data: { kind: "sales" } });
  say("a schedule", (await twice).map(([name, outcome, , result]) => [name, outcome, result]));
  await attempt("schedulers", async () => (await reports.getJobSchedulers()).map(({ key, every }) => [key, every]));
  await attempt("a schedule ends", () => reports.removeJobScheduler("often"));
}

async function limits() {
  const mails = queue("mails");
  await mails.addBulk([1, 2, 3, 4].map((n) => ({ name: `mail-${n}`, data: {} })));
  const started = Date.now();
  await ended(worker("mails", async () => 0, { limiter: { max: 2, duration: 400 } }), 4);
  say("a limit holds jobs back", Date.now() - started >= 350);
  await attempt("obliterate", async () => {
    await mails.pause();
    await mails.obliterate({ force: true });
    return mails.getJobCounts();
  });
}

await orders();
await Promise.all([flows(), limits()]);
await schedules();
await Promise.all(parts.map((made) => made.close()));
console.log('{"step":"done"}');
process.exit(0); // the connections given to BullMQ are still open
