//! Runs the workload in a closed or an open loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tsubame_client::{Client, Snapshot, commands};

use crate::BoxError;
use crate::keys::KeyGenerator;
use crate::options::{Arrivals, Options};
use crate::progress::Progress;
use crate::record::{ClientActivity, Recorder, Sample};
use crate::schedule::Schedule;
use crate::template::{CommandMix, GeneratedCommand, Generators, Template};
use crate::timer::Timer;

/// The workload, derived from the command-line options.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) mix: CommandMix,
    pub(crate) seed: u64,
    batch: usize,
    model: LoadModel,
    limit: RunLimit,
    warmup: Duration,
    interval: Duration,
    threads: usize,
    by_shard: bool,
}

#[derive(Debug, Clone, Copy)]
enum LoadModel {
    Closed { tasks: usize },
    Open { rate: f64, arrivals: Arrivals, in_flight_max: usize },
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum RunLimit {
    Time(Duration),
    Count(u64),
}

/// The results of a run.
#[derive(Debug)]
pub(crate) struct RunResult {
    pub(crate) total: Recorder,
    pub(crate) series: Vec<Sample>,
    pub(crate) activity: ClientActivity,
    /// The number of topology requests before the measurement started.
    pub(crate) startup_topology_requests: u64,
    pub(crate) wall: Duration,
    /// CPU time of this process.
    pub(crate) cpu: Duration,
    /// The number of scheduled commands that were due but never sent.
    pub(crate) unsent: u64,
}

impl Plan {
    pub(crate) fn new(options: &Options) -> Result<Self, BoxError> {
        let seed = options.seed.unwrap_or_else(|| rand::rng().random_range(0..1_000_000));
        let templates = if options.command.is_empty() {
            let shares = [(100.0 - options.sets, "GET {key}"), (options.sets, "SET {key} {value}")];
            let used = shares.into_iter().filter(|(share, _)| *share > 0.0);
            used.map(|(share, text)| Template::parse(&format!("{share}*{text}"))).collect()
        } else {
            options.command.iter().map(|line| Template::parse(line)).collect::<Result<Vec<_>, _>>()
        }?;
        // Twice the maximum value size, so that values differ.
        let mut noise = vec![0; options.value_size.1 * 2];
        SmallRng::seed_from_u64(seed).fill_bytes(&mut noise);
        noise.iter_mut().for_each(|byte| *byte = b'a' + *byte % 26);
        let keys = KeyGenerator::new(
            &options.key_prefix,
            options.keys,
            options.distribution,
            options.zipf_exponent,
        );
        let generators = Generators {
            keys,
            value_size: options.value_size,
            random_bytes: noise,
            counter: 0.into(),
        };
        Ok(Self {
            mix: CommandMix::new(templates, generators),
            seed,
            batch: options.batch,
            model: match options.rate {
                Some(rate) => LoadModel::Open {
                    rate,
                    arrivals: options.arrivals,
                    in_flight_max: options.in_flight_max,
                },
                None => LoadModel::Closed { tasks: options.tasks },
            },
            limit: match options.requests {
                Some(count) => RunLimit::Count(count),
                None => RunLimit::Time(options.duration),
            },
            warmup: if options.requests.is_some() { Duration::ZERO } else { options.warmup },
            interval: options.interval,
            threads: options.threads,
            by_shard: options.by_shard,
        })
    }
}

/// State shared by all tasks.
pub(crate) struct RunState {
    pub(crate) client: Client,
    pub(crate) plan: Plan,
    /// The topology at the start. Only set with `--by-shard`.
    shards: Option<Arc<Snapshot>>,
    /// One recorder per thread, to reduce lock contention. Tasks pick one by their index.
    recorders: Vec<Mutex<Recorder>>,
    /// The number of commands left to send, with `--requests`.
    remaining: AtomicI64,
    stop: AtomicBool,
}

/// Generates the commands of one task.
struct CommandSource {
    rng: SmallRng,
    batch: Vec<GeneratedCommand>,
}

impl RunState {
    pub(crate) fn new(client: Client, plan: Plan) -> Self {
        let shards = plan.by_shard.then(|| client.topology());
        let recorder = Recorder::new(
            plan.mix.templates.len(),
            shards.as_ref().map_or(0, |topology| topology.shards().len()),
        );
        let remaining = match plan.limit {
            RunLimit::Count(count) => i64::try_from(count).unwrap_or(i64::MAX),
            RunLimit::Time(_) => i64::MAX,
        };
        Self {
            recorders: (0..plan.threads).map(|_| Mutex::new(recorder.clone())).collect(),
            client,
            plan,
            shards,
            remaining: AtomicI64::new(remaining),
            stop: AtomicBool::new(false),
        }
    }

    fn new_recorder(&self) -> Recorder {
        Recorder::new(
            self.plan.mix.templates.len(),
            self.shards().map_or(0, |it| it.shards().len()),
        )
    }

    pub(crate) fn shards(&self) -> Option<&Snapshot> {
        self.shards.as_deref()
    }

    /// Returns the size of the next batch, or 0 when the run is over.
    fn next_batch_size(&self) -> usize {
        let batch = self.plan.batch;
        match self.plan.limit {
            RunLimit::Time(_) if self.stop.load(Ordering::Relaxed) => 0,
            RunLimit::Time(_) => batch,
            RunLimit::Count(_) => {
                let remaining = self.remaining.fetch_sub(batch as i64, Ordering::Relaxed);
                batch.min(usize::try_from(remaining).unwrap_or(0))
            }
        }
    }

    fn new_source(&self, task: usize) -> CommandSource {
        let rng = SmallRng::seed_from_u64(self.plan.seed.wrapping_add(1 + task as u64));
        CommandSource { rng, batch: Vec::new() }
    }

    /// Generates the next `count` commands into `source`.
    fn generate(&self, source: &mut CommandSource, count: usize) {
        source.batch.resize_with(count, GeneratedCommand::default);
        for command in &mut source.batch {
            self.plan.mix.generate(&mut source.rng, command);
        }
    }

    /// Sends `batch` and records the results. Latency is measured from `due`.
    async fn send(&self, task: usize, batch: &[GeneratedCommand], due: Instant) {
        let (client, mix) = (&self.client, &self.plan.mix);
        let results = match batch {
            [one] => BatchResults::One(mix.command(one, client).await),
            _ => {
                let mut pipeline = client.batch();
                for command in batch {
                    pipeline.push(mix.command(command, client));
                }
                BatchResults::Many(pipeline.run().await.into_results())
            }
        };
        let latency = due.elapsed();
        let mut recorder = self.recorders[task % self.recorders.len()].lock();
        let mut record = |command: &GeneratedCommand, result: &tsubame_client::Result<_>| {
            match result {
                Ok(_) => recorder.record_success(command.template_index, latency),
                Err(error) => recorder.record_failure(command.template_index, error),
            }
            let shard = self.shards().and_then(|topology| {
                let shard = topology.shard_of(command.slot()?)?;
                Some(topology.nodes()[shard.primary].shard)
            });
            if let Some(shard) = shard.filter(|_| result.is_ok()) {
                recorder.shards[shard] += 1;
            }
        };
        match &results {
            BatchResults::One(result) => record(&batch[0], result),
            BatchResults::Many(results) => {
                batch.iter().zip(results).for_each(|(f, r)| record(f, r))
            }
        }
    }

    /// Adds everything recorded since the last call to `current`, and resets the recorders.
    fn collect_into(&self, current: &mut Recorder) {
        for recorder in &self.recorders {
            let mut recorder = recorder.lock();
            current.merge(&recorder);
            recorder.clear();
        }
    }
}

enum BatchResults {
    One(tsubame_client::Result<tsubame_client::Value>),
    Many(Vec<tsubame_client::Result<tsubame_client::Value>>),
}

/// Runs one closed-loop task, which sends each batch when the previous one has completed.
async fn run_closed_loop(shared: Arc<RunState>, task: usize) {
    let mut source = shared.new_source(task);
    loop {
        let count = shared.next_batch_size();
        if count == 0 {
            return;
        }
        shared.generate(&mut source, count);
        shared.send(task, &source.batch, Instant::now()).await;
    }
}

/// Runs one open-loop lane, which sends each batch when it is due. Returns the number of commands
/// that were due but not sent.
async fn run_open_loop(
    shared: Arc<RunState>,
    lane: usize,
    schedule: Schedule,
    start: Instant,
    in_flight: Arc<Semaphore>,
) -> Result<u64, BoxError> {
    let mut timer = Timer::new()?;
    let mut source = shared.new_source(lane);
    let end = match shared.plan.limit {
        RunLimit::Time(time) => shared.plan.warmup + time,
        RunLimit::Count(_) => Duration::MAX,
    };
    let mut due = schedule.take_while(|at| *at < end);
    while let Some(at) = due.next() {
        let at = start + at;
        if at > Instant::now() {
            timer.until(at).await?;
        }
        let permit = in_flight.clone().acquire_owned().await?;
        let count = shared.next_batch_size();
        if count == 0 {
            return match shared.plan.limit {
                RunLimit::Time(_) => Ok((1 + due.count() as u64) * shared.plan.batch as u64),
                RunLimit::Count(_) => Ok(0),
            };
        }
        shared.recorders[lane % shared.recorders.len()].lock().record_send_delay(at.elapsed());
        shared.generate(&mut source, count);
        let batch = std::mem::take(&mut source.batch);
        tokio::spawn(send_with_permit(shared.clone(), lane, batch, at, permit));
    }
    Ok(0)
}

async fn send_with_permit(
    shared: Arc<RunState>,
    lane: usize,
    batch: Vec<GeneratedCommand>,
    due: Instant,
    _permit: OwnedSemaphorePermit,
) {
    shared.send(lane, &batch, due).await;
}

/// Runs the workload to completion.
pub(crate) async fn run(
    shared: &Arc<RunState>,
    mut progress: Progress,
) -> Result<RunResult, BoxError> {
    let plan = &shared.plan;
    let mut tasks: JoinSet<Result<u64, BoxError>> = JoinSet::new();
    let mut measured = (Instant::now(), cpu_time(), shared.client.stats());
    let start = measured.0;
    let mut in_flight = None;
    match plan.model {
        LoadModel::Closed { tasks: count } => {
            for task in 0..count {
                let work = run_closed_loop(shared.clone(), task);
                tasks.spawn(async move {
                    work.await;
                    Ok(0)
                });
            }
        }
        LoadModel::Open { rate, arrivals, in_flight_max } => {
            let permits = Arc::new(Semaphore::new(in_flight_max));
            let lanes = plan.threads;
            for lane in 0..lanes {
                let rate = rate / plan.batch as f64;
                let schedule = Schedule::new(rate, arrivals, lane, lanes, plan.seed);
                tasks.spawn(run_open_loop(shared.clone(), lane, schedule, start, permits.clone()));
            }
            in_flight = Some((permits, in_flight_max));
        }
    }
    if !plan.warmup.is_zero() {
        progress.show_warmup(plan.warmup);
        tokio::time::sleep(plan.warmup).await;
        shared.collect_into(&mut shared.new_recorder());
        measured = (Instant::now(), cpu_time(), shared.client.stats());
    }
    let (start, cpu, before) = measured;
    let startup_topology_requests = before.topology_requests;
    let (mut total, mut current) = (shared.new_recorder(), shared.new_recorder());
    let (mut series, mut last, mut last_stats) = (Vec::new(), start, before);
    let mut unsent = 0;
    let mut ticker = tokio::time::interval_at((start + plan.interval).into(), plan.interval);
    let end = match plan.limit {
        RunLimit::Time(time) => tokio::time::Instant::from_std(start + time),
        RunLimit::Count(_) => tokio::time::Instant::now() + Duration::from_secs(365 * 24 * 3600),
    };
    let mut is_done = false;
    while !is_done {
        tokio::select! {
            biased;
            _ = ticker.tick() => {}
            () = tokio::time::sleep_until(end) => is_done = true,
            Some(joined) = tasks.join_next() => {
                unsent += joined??;
                is_done = tasks.is_empty();
                if !is_done {
                    continue;
                }
                if let Some((permits, max)) = &in_flight {
                    // Wait for the commands in flight. Each one has a timeout.
                    let _ = permits.acquire_many(u32::try_from(*max)?).await?;
                }
            }
        }
        shared.collect_into(&mut current);
        let (now, stats) = (Instant::now(), shared.client.stats());
        let sample = Sample {
            end: now - start,
            duration: now - last,
            count: current.count(),
            failures: current.failures(),
            latencies: current.all_latencies(),
            shards: current.shards.clone(),
            activity: ClientActivity::between(&last_stats, &stats),
        };
        total.merge(&current);
        progress.update(&sample, &total, plan.limit);
        // Drop a short final interval, whose rate would be unreliable, unless it is the only one.
        if !is_done || series.is_empty() || sample.duration > plan.interval / 2 {
            series.push(sample);
        }
        current.clear();
        (last, last_stats) = (now, stats);
    }
    let (wall, cpu) = (start.elapsed(), cpu_time().saturating_sub(cpu));
    shared.stop.store(true, Ordering::Relaxed);
    while let Some(joined) = tasks.join_next().await {
        unsent += joined??;
    }
    progress.finish();
    let activity = ClientActivity::between(&before, &shared.client.stats());
    Ok(RunResult { total, series, activity, startup_topology_requests, wall, cpu, unsent })
}

/// Sets every key, in batches of 1,000.
pub(crate) async fn fill(client: &Client, plan: &Plan, quiet: bool) -> Result<(), BoxError> {
    let generators = &plan.mix.generators;
    let count = generators.keys.count();
    let bar = Progress::fill_bar(count, quiet);
    let (mut name, len) = (Vec::new(), generators.value_size.1);
    for first in (0..count).step_by(1_000) {
        let mut batch = client.batch();
        for number in first..count.min(first + 1_000) {
            name.clear();
            generators.keys.write_name(number, &mut name);
            batch.push(commands::set(&name[..], &generators.random_bytes[..len]));
        }
        batch.run().await.all::<tsubame_client::Value>()?;
        bar.set_position(first);
    }
    bar.finish_and_clear();
    Ok(())
}

/// Returns the user and system CPU time of this process.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
