//! The steps of an import after its preflight: the passes over all keys, the changes, and the check
//! that the source has stopped changing.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::mpsc;

use super::activity::{Activity, writes_between};
use super::feed::{Feed, SETTING};
use super::feed_streams::{self, FeedStreams};
use super::losses::Losses;
use super::preflight::fail_with;
use super::rules::LinkedSeries;
use super::source::{BATCH_KEYS, Source, SourceKey, SourceSide, State, scan};
use super::target::{ExistingKeys, Target, check_no_loss, count_evictions};
use super::{Args, Key, functions, indexes};
use crate::ServerCommands;
use crate::common::{Deployment, Error, Info, Interrupt, POLL_INTERVAL, Result, Session};

/// The source must receive no write for this long before the import is complete.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// How often both sides are checked while the tool follows changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const IN_SYNC: &str = "The target is in sync and follows the source. Stop the writers, then press \
    Ctrl-C to complete the import.";
const CANNOT_FOLLOW: &str = "The tool cannot follow the source. Stop the writers, then press \
    Ctrl-C to copy the changes and complete the import.";

pub(super) struct Transfer<'a> {
    session: &'a Session,
    args: &'a Args,
    commands: ServerCommands,
    source: &'a SourceSide,
    target: &'a Deployment,
    losses: &'a Losses<'a>,
    feed: Feed,
    /// The streams of the change feeds of both sides. Passes skip them.
    streams: FeedStreams,
    targets: RefCell<BTreeMap<u32, Rc<Target>>>,
    linked_series: RefCell<LinkedSeries>,
    /// The target's evictions outside caches at the start.
    evictions: u64,
    /// The target's command statistics at the start.
    target_calls: BTreeMap<String, u64>,
    /// The number of keys that the last pass has verified.
    verified: Cell<u64>,
    /// A key has been in [`State::Replaced`] since the last pass began.
    has_skipped_keys: Cell<bool>,
    indexes: Cell<indexes::Copied>,
    /// The source has changed without a notification.
    has_missed_changes: bool,
}

/// Keys that have been read, on their way to the target.
struct Job<'a> {
    source: Source<'a>,
    keys: Vec<SourceKey>,
    compares_first: bool,
}

type Jobs<'a> = mpsc::Sender<Job<'a>>;

impl<'a> Transfer<'a> {
    pub(super) fn new(
        session: &'a Session,
        args: &'a Args,
        commands: ServerCommands,
        source: &'a SourceSide,
        target: &'a Deployment,
        losses: &'a Losses<'a>,
    ) -> Self {
        Self {
            session,
            args,
            commands,
            source,
            target,
            losses,
            feed: Feed::new(&source.deployment.primaries, (commands.acl_catalog)()),
            streams: FeedStreams::default(),
            targets: RefCell::default(),
            linked_series: RefCell::default(),
            evictions: 0,
            target_calls: BTreeMap::new(),
            verified: Cell::new(0),
            has_skipped_keys: Cell::new(false),
            indexes: Cell::default(),
            has_missed_changes: false,
        }
    }

    pub(super) async fn run(mut self, interrupt: &Interrupt) -> Result<()> {
        let report = &self.session.report;
        self.evictions = interrupt.or(count_evictions(self.target)).await?;
        let streams = interrupt.or(FeedStreams::of(&self.source.deployment)).await?;
        self.streams = streams.union(&interrupt.or(FeedStreams::of(self.target)).await?);
        self.target_calls = interrupt.or(self.target.calls()).await?;
        let result = match self.args.follow {
            true => self.follow(interrupt).await,
            false => interrupt.or(self.copy_once()).await,
        };
        if let Err(error) = self.feed.restore_settings().await {
            report.warn(format!("could not restore {SETTING}: {error}"));
        }
        if let Err(Error::Interrupted) = result {
            return result;
        }
        match interrupt.or(self.check_sides()).await {
            // A failover or an eviction is the cause of any other failure.
            Err(cause @ Error::Other(_)) => return Err(cause),
            check => result.and(check)?,
        }
        interrupt.or(self.append_gaps()).await?;
        interrupt.or(indexes::wait_until_built(self.target)).await?;
        for database in self.targets.take().values() {
            interrupt.or(database.report_evictions(report)).await?;
        }
        let (keys, verified) = (interrupt.or(self.target.key_count()).await?, self.verified.get());
        report.set("import", json!({ "keys": keys, "verified_keys": verified }));
        self.losses.summary().into_iter().for_each(|summary| report.warn(summary));
        report.say(&format!("The import is complete. The target has {keys} key(s)."));
        Ok(())
    }

    /// Imports a source that is expected to be idle.
    async fn copy_once(&self) -> Result<()> {
        let before = self.copy_all().await?;
        // Another client may have changed the target behind the pass.
        if self.complete(&before).await? && self.has_equal_counts().await? {
            return Ok(());
        }
        self.check_sides().await?;
        let before = self.copy_all().await?;
        self.complete(&before).await?.then_some(()).ok_or_else(still_writing)
    }

    /// Returns `true` if both sides have the same number of keys without an expiry time, outside
    /// the caches of the target and besides the streams of feeds.
    async fn has_equal_counts(&self) -> Result<bool> {
        let is_kept = |db: &u32| self.targets.borrow().get(db).is_none_or(|it| !it.is_cache());
        let count =
            |it: &Info| it.databases().filter(is_kept).map(|db| it.lasting_key_count(db)).sum();
        let lasting = async |side: &Deployment| -> Result<u64> {
            let streams = self.streams.find_in(side).await?;
            let streams = streams.iter().filter(|it| is_kept(&it.0)).count() as u64;
            Ok(side.sum("keyspace", count).await?.saturating_sub(streams))
        };
        Ok(lasting(&self.source.deployment).await? == lasting(self.target).await?)
    }

    async fn follow(&mut self, interrupt: &Interrupt) -> Result<()> {
        let baseline = interrupt.or(self.start_following()).await?;
        let last_check = interrupt.or(self.check_feed(&baseline)).await?;
        if !self.has_missed_changes {
            self.session.report.prompt(IN_SYNC);
        }
        interrupt
            .or_second(async |should_finish| {
                self.follow_until(should_finish, baseline, last_check).await
            })
            .await
    }

    async fn follow_until(
        &mut self,
        should_finish: &Cell<bool>,
        mut baseline: Activity,
        mut last_check: Activity,
    ) -> Result<()> {
        // The first signal abandons no batch, because the import continues after it.
        while !should_finish.get() {
            if self.feed.has_gap() {
                baseline = self.start_following().await?;
                last_check = self.activity().await?;
            } else if last_check.time.elapsed() >= CHECK_INTERVAL {
                self.check_sides().await?;
                last_check = self.check_feed(&last_check).await?;
                self.copy_changes().await?;
            } else if !self.copy_changes().await? {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        self.finish(&baseline, &last_check).await
    }

    async fn start_following(&mut self) -> Result<Activity> {
        self.source.deployment.check_unchanged().await?;
        self.feed.start().await?;
        self.copy_all().await
    }

    /// Tells the operator if the source has been written since `before` without a notification.
    async fn check_feed(&mut self, before: &Activity) -> Result<Activity> {
        let now = self.activity().await?;
        if now.since(before, self.commands).lacks_events
            && !self.feed.has_gap()
            && !std::mem::replace(&mut self.has_missed_changes, true)
        {
            let cause = "the source has changed without a keyspace notification";
            self.session.report.warn(format!("{cause}. Set {SETTING} to EA on it"));
            self.session.report.prompt(CANNOT_FOLLOW);
        }
        Ok(now)
    }

    /// Copies the changes since `baseline`, after the operator has stopped the writers.
    async fn finish(&mut self, baseline: &Activity, last_check: &Activity) -> Result<()> {
        self.check_sides().await?;
        let before = self.check_feed(last_check).await?;
        self.copy_changes().await?;
        let changes = before.since(baseline, self.commands);
        let is_quick = self.args.quick_finish
            && !(self.has_missed_changes
                || self.has_skipped_keys.get()
                || changes.needs_verification)
            && !self.linked_series.borrow().needs_verification()
            && self.feed.is_complete(changes.categories).await?
            && self.has_equal_counts().await?;
        if !is_quick {
            if self.args.quick_finish {
                self.session.report.say("Some changes may have had no notification.");
            }
            self.copy_all().await?;
        } else if changes.has_stream_writes {
            self.pipeline(async |jobs| {
                self.scan_source(jobs, Some("stream"), true).await.map(drop)
            })
            .await?;
        }
        self.session.report.set("quick_finish", is_quick.into());
        self.complete(&before).await?.then_some(()).ok_or_else(still_writing)
    }

    /// Copies the functions, the search indexes and the streams of feeds. Returns `true` if the
    /// source has received no write since `before`.
    async fn complete(&self, before: &Activity) -> Result<bool> {
        let source = &self.source.deployment;
        functions::copy(source, self.target, self.args.replace, self.losses).await?;
        self.copy_indexes().await?;
        self.copy_streams().await?;
        tokio::time::sleep(QUIET_TIME.saturating_sub(before.time.elapsed())).await;
        let now = self.activity().await?;
        if now.is_blind() {
            let warning = "the INFO of the source does not show whether its writers have stopped";
            self.session.report.warn(warning.to_owned());
        }
        Ok(!now.since(before, self.commands).has_writes && !self.has_skipped_keys.get())
    }

    async fn copy_indexes(&self) -> Result<()> {
        let (source, earlier) = (&self.source.deployment, self.indexes.take());
        let copied = indexes::copy(source, self.target, earlier, self.args.replace, self.losses);
        self.indexes.set(copied.await?);
        Ok(())
    }

    /// Replaces what the feeds of the target have reported so far by the streams of the source.
    async fn copy_streams(&self) -> Result<()> {
        for (number, name) in self.streams.find_in(&self.source.deployment).await? {
            let source = self.source.database(*number).await?;
            let keys = source.read(&mut source.divide(vec![name.clone()]).await).await?;
            self.losses.update(*number, &keys)?;
            for stream in keys {
                if let State::Replaced = stream.state {
                    self.has_skipped_keys.set(true);
                }
                fail_with(feed_streams::replace(&*self.database(*number).await?, stream).await?)?;
            }
        }
        Ok(())
    }

    /// Marks that the streams may lack the last expiries and the undelivered records of the source.
    async fn append_gaps(&self) -> Result<()> {
        for (number, name) in self.streams.iter() {
            match self.database(*number).await {
                Err(Error::NoDatabase { .. }) => {}
                target => feed_streams::append_gap(&self.session.report, &*target?, name).await?,
            }
        }
        Ok(())
    }

    /// Makes a pass over all keys. Returns the activity before it.
    async fn copy_all(&self) -> Result<Activity> {
        let before = self.activity().await?;
        let had_keys = self.streams.count_other_keys(self.target).await? > 0;
        // Another client may have written to the target since the preflight.
        if had_keys && !self.args.replace && self.targets.borrow().is_empty() {
            return Err(Error::Other("the target is no longer empty".to_owned()));
        }
        // The indexes are then ready together with the keys.
        self.copy_indexes().await?;
        self.linked_series.take();
        self.has_skipped_keys.set(false);
        self.pipeline(async |jobs| {
            self.verified.set(self.scan_source(jobs, None, had_keys).await?);
            Ok(())
        })
        .await?;
        if had_keys {
            self.pipeline(async |jobs| self.scan_target(jobs).await).await?;
        }
        self.copy_changes().await?;
        self.session.report.say(&format!("Verified {} key(s).", self.verified.get()));
        Ok(before)
    }

    /// Copies the keys that have changed so far. Returns `false` if there are none.
    async fn copy_changes(&self) -> Result<bool> {
        let has_changes = self.feed.has_changes();
        self.pipeline(async |jobs| self.send_changes(jobs).await).await.map(|()| has_changes)
    }

    /// Writes the jobs of `read` to the target in their order, while it reads the next one.
    async fn pipeline(&self, read: impl AsyncFnOnce(&Jobs<'a>) -> Result<()>) -> Result<()> {
        let (sender, mut receiver) = mpsc::channel::<Job<'a>>(1);
        let read = async move { read(&sender).await };
        let write = async move {
            while let Some(Job { source, keys, compares_first }) = receiver.recv().await {
                let target = self.database(source.number).await?;
                fail_with(target.update(Some(&source), &keys, compares_first).await?.pop())?;
            }
            Ok(())
        };
        // A failed read must not abandon a value that is partly written. It may be the only copy.
        let (read, written): (_, Result<()>) = tokio::join!(read, write);
        written.and(read)
    }

    /// Sends all keys of the source, or those of one type. Returns the number that could be read.
    async fn scan_source(
        &self,
        jobs: &Jobs<'a>,
        type_name: Option<&str>,
        compares_first: bool,
    ) -> Result<u64> {
        let (side, mut count) = (&self.source.deployment, 0);
        let progress = self.session.report.progress("Copying keys", side.key_count().await?);
        for number in side.databases().await? {
            scan(self.source.database(number).await?.client(), type_name, async |batch| {
                progress.inc(batch.len() as u64);
                count += self.send(jobs, number, batch, compares_first).await?.0;
                self.keep_up(jobs).await
            })
            .await?;
        }
        progress.finish();
        Ok(count)
    }

    /// Sends the keys of the target that the source lacks, which deletes them.
    async fn scan_target(&self, jobs: &Jobs<'a>) -> Result<()> {
        let total = self.target.key_count().await?;
        let progress = self.session.report.progress("Checking for extra keys", total);
        for number in self.target.databases().await? {
            let source = match self.source.database(number).await {
                Err(Error::NoDatabase { .. }) => None,
                result => Some(result?),
            };
            let target = self.database(number).await?;
            scan(&target.client, None, async |mut batch| {
                progress.inc(batch.len() as u64);
                batch.retain(|key| !self.streams.contains(number, key));
                if let Some(source) = &source {
                    self.send(jobs, number, source.find_missing(batch).await, false).await?;
                } else {
                    // The source may have restarted with fewer databases.
                    self.source.deployment.check_primaries().await?;
                    target.write_batch(&Vec::from_iter(&batch), &[]).await?;
                }
                self.keep_up(jobs).await
            })
            .await?;
        }
        progress.finish();
        Ok(())
    }

    /// During a scan, changes wait until many have accumulated, so that the scan keeps its pace.
    async fn keep_up(&self, jobs: &Jobs<'a>) -> Result<()> {
        if self.feed.is_filling() { self.send_changes(jobs).await } else { Ok(()) }
    }

    async fn send_changes(&self, jobs: &Jobs<'a>) -> Result<()> {
        for (number, keys) in self.feed.take_changes() {
            let mut keys = keys.into_iter().peekable();
            while keys.peek().is_some() {
                let batch: Vec<Key> = keys.by_ref().take(BATCH_KEYS).collect();
                // A write to a time series can change the other ends of its rules without an event.
                let mut linked = self.send(jobs, number, batch.clone(), false).await?.1;
                batch.iter().for_each(|key| _ = linked.remove(key));
                self.send(jobs, number, linked.into_iter().collect(), false).await?;
            }
        }
        Ok(())
    }

    /// Reads keys and passes them on. Returns the number of those that exist and can be read, and
    /// the other ends of their compaction rules.
    async fn send(
        &self,
        jobs: &Jobs<'a>,
        number: u32,
        mut keys: Vec<Key>,
        compares_first: bool,
    ) -> Result<(u64, BTreeSet<Key>)> {
        keys.retain(|key| !self.streams.contains(number, key));
        let (mut count, mut linked) = (0, BTreeSet::new());
        let mut parts = self.source.database(number).await?.divide(keys).await;
        while !parts.is_empty() {
            // The writer ends early only after an error, which takes precedence over this one.
            let permit = jobs.reserve().await.map_err(|_| Error::Interrupted)?;
            let source = self.source.database(number).await?;
            let keys = source.read(&mut parts).await?;
            self.losses.update(number, &keys)?;
            for key in &keys {
                self.linked_series.borrow_mut().update(number, &key.name, &key.links);
                linked.extend(key.links.iter().cloned());
                match key.state {
                    State::Present(_) => count += 1,
                    State::Replaced => self.has_skipped_keys.set(true),
                    State::Absent | State::Unreadable => {}
                }
            }
            permit.send(Job { source, keys, compares_first });
        }
        Ok((count, linked))
    }

    async fn database(&self, number: u32) -> Result<Rc<Target>> {
        if let Some(target) = self.targets.borrow().get(&number) {
            return Ok(target.clone());
        }
        let is_exact = self.source.has_expiry_times;
        let target = Target::connect(self.target, number, is_exact, ExistingKeys::Replace).await?;
        Ok(self.targets.borrow_mut().entry(number).or_insert(target.into()).clone())
    }

    async fn activity(&self) -> Result<Activity> {
        Activity::read(&self.source.deployment, &self.feed, self.session.timeout).await
    }

    /// Fails if either side may have lost keys, or if the import would destroy another client's data.
    async fn check_sides(&self) -> Result<()> {
        self.source.deployment.check_unchanged().await?;
        check_no_loss(self.target, self.evictions).await?;
        if self.args.replace { Ok(()) } else { self.check_no_other_writer().await }
    }

    /// Fails if the target has run a write command that the tool has not sent. The next pass would
    /// undo that write.
    async fn check_no_other_writer(&self) -> Result<()> {
        let (calls, targets) = (self.target.calls().await?, self.targets.borrow());
        let catalog = (self.commands.acl_catalog)();
        let mut counts = BTreeMap::<_, u64>::new();
        for (name, count) in writes_between(&self.target_calls, &calls, catalog) {
            // These change no keys. Nodes also send definitions of indexes to each other.
            let is_definition = name.starts_with("ft.") && !name.starts_with("ft.sug");
            // They deliver the records of change feeds in the same way.
            if !["function|restore", "xadd-records"].contains(&name) && !is_definition {
                let command = name.split_once('|').map_or(name, |(parent, _)| parent);
                *counts.entry(command).or_default() += count;
            }
        }
        let sent = |name| targets.values().map(|target| target.sent_count(name)).sum::<u64>();
        match counts.into_iter().find(|(name, count)| *count > sent(name)) {
            Some((name, _)) => Err(Error::Other(format!(
                "another client has run '{name}' on the target. Stop it and save its data, then \
                 run the import again with --replace"
            ))),
            None => Ok(()),
        }
    }
}

fn still_writing() -> Error {
    Error::Other(
        "the source is still receiving writes, so the target is incomplete. Run the import again \
         with --replace, and stop the writers before it ends. With --follow, you choose that time"
            .to_owned(),
    )
}
