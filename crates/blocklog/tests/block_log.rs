//! Tests of the block log on real files. They use small blocks, so that every block is reused many
//! times.

use std::collections::HashMap;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mio::unix::SourceFd;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tsubame_blocklog::device::{Fault, FaultyDevice, FileDevice, ReadMethod};
use tsubame_blocklog::{
    AppendError, Appender, BlockLog, Defragmenter, Index, Location, OpenError, PinnedRecord,
    ReadError, Reader, Record,
};

const MIB: u64 = 1 << 20;
const BLOCK_BYTES: usize = 128 << 10;

/// A path on the disk of the build, which is removed when this is dropped.
struct TempFile(PathBuf);

impl TempFile {
    fn new() -> Self {
        let name = format!("block-log-{:016x}", rand::random::<u64>());
        Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name))
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

fn open(path: &Path, bytes: u64) -> Result<Arc<BlockLog>, OpenError> {
    BlockLog::open(Arc::new(FileDevice::open(path, ReadMethod::Automatic)?), bytes, BLOCK_BYTES)
}

/// A log with an index, as its user would keep one.
struct Store {
    log: Arc<BlockLog>,
    device: Arc<FaultyDevice>,
    /// For each key, its location and its value.
    index: Mutex<HashMap<u32, (Location, Vec<u8>)>>,
    _file: TempFile,
}

impl Store {
    fn new(blocks: u64, method: ReadMethod, seed: u64) -> Self {
        let file = TempFile::new();
        let device = FileDevice::open(&file.0, method).expect("a new file");
        let device = Arc::new(FaultyDevice::new(Arc::new(device), seed));
        let log = BlockLog::open(device.clone(), MIB + blocks * BLOCK_BYTES as u64, BLOCK_BYTES);
        Self { log: log.expect("a blank device"), device, index: Mutex::default(), _file: file }
    }

    /// Writes a new random value of `len` bytes for each key.
    fn set(&self, appender: &mut Appender, keys: &[u32], len: usize) -> Result<(), AppendError> {
        let value = |_| rand::random::<[u8; 8]>().repeat(len / 8);
        let values: Vec<Vec<u8>> = keys.iter().map(value).collect();
        let names: Vec<_> = keys.iter().map(|key| key.to_le_bytes()).collect();
        let records: Vec<_> = names.iter().zip(&values).map(|it| (&it.0[..], &it.1[..])).collect();
        let locations = appender.append(&records)?;
        for (key, entry) in keys.iter().zip(locations.into_iter().zip(values)) {
            if let Some((old, _)) = self.index.lock().insert(*key, entry) {
                self.log.release(old);
            }
        }
        Ok(())
    }

    fn delete(&self, is_deleted: impl Fn(u32) -> bool) {
        let mut index = self.index.lock();
        index.extract_if(|key, _| is_deleted(*key)).for_each(|(_, it)| self.log.release(it.0));
    }

    fn pin(&self, key: u32) -> Option<(PinnedRecord, Vec<u8>)> {
        let index = self.index.lock();
        index.get(&key).map(|(location, value)| (self.log.pin(*location), value.clone()))
    }

    /// Reads keys as an event loop would, and checks the values. Returns the errors.
    fn check(&self, keys: impl Iterator<Item = u32>) -> Vec<ReadError> {
        let mut reader = Reader::new(&self.log).expect("a reader");
        let (mut poll, fd) = (mio::Poll::new().expect("a poll"), reader.as_fd().as_raw_fd());
        let (token, interest) = (mio::Token(0), mio::Interest::READABLE);
        poll.registry().register(&mut SourceFd(&fd), token, interest).expect("a descriptor");
        for (key, (pinned, value)) in keys.filter_map(|key| Some((key, self.pin(key)?))) {
            reader.push((key, value), pinned);
        }
        let (mut errors, mut events) = (Vec::new(), mio::Events::with_capacity(1));
        loop {
            reader.poll(|(key, value), _, result: Result<Record, _>| match result {
                Ok(it) => assert!(it.key() == key.to_le_bytes() && it.value() == value, "{key}"),
                Err(error) => errors.push(error),
            });
            if reader.is_idle() {
                return errors;
            }
            // A completion in io_uring can interrupt the wait instead of ending it.
            let result = poll.poll(&mut events, Some(Duration::from_secs(60)));
            assert!(result.is_err() || !events.is_empty(), "a completion was not signaled");
        }
    }

    fn defragment(&self, defragmenter: &mut Defragmenter) {
        let steps = (0..10_000).take_while(|_| defragmenter.step(&mut &*self).unwrap_or(true));
        assert!(steps.count() < 10_000, "defragmentation does not stop");
    }

    fn assert_no_space_has_leaked(&self) {
        self.delete(|_| true);
        let usage = self.log.usage();
        assert_eq!((usage.live_bytes, usage.free_blocks), (0, usage.blocks));
    }
}

fn number(key: &[u8]) -> u32 {
    u32::from_le_bytes(key.try_into().expect("a key of this test"))
}

impl Index for &Store {
    fn contains(&mut self, records: &[(&[u8], Location)]) -> Vec<bool> {
        let contains = |(key, location): &(&[u8], Location)| {
            self.index.lock().get(&number(key)).is_some_and(|entry| entry.0 == *location)
        };
        records.iter().map(contains).collect()
    }

    fn replace(&mut self, records: &[(&[u8], Location)], new: &[Location]) -> Vec<bool> {
        let replace = |((key, old), new): (&(&[u8], Location), &Location)| {
            let mut index = self.index.lock();
            index.get_mut(&number(key)).filter(|it| it.0 == *old).map(|it| it.0 = *new).is_some()
        };
        records.iter().zip(new).map(replace).collect()
    }
}

fn seeded_rng() -> (u64, StdRng) {
    let seed =
        std::env::var("TSUBAME_SEED").map_or(rand::random(), |it| it.parse().expect("a seed"));
    eprintln!("TSUBAME_SEED={seed}");
    (seed, StdRng::seed_from_u64(seed))
}

#[test]
fn sealed_log_is_restored_once() {
    let (file, bytes) = (TempFile::new(), MIB + 16 * BLOCK_BYTES as u64);
    let reopen = |state: &[u8]| {
        let device = FileDevice::open(&file.0, ReadMethod::Automatic).expect("an unused file");
        BlockLog::reopen(Arc::new(device), bytes, BLOCK_BYTES, state).expect("a block log")
    };
    let (log, _) = reopen(&[]);
    let records = [(&b"kept"[..], &b"1"[..]), (b"dropped", b"2")];
    let kept = Appender::new(log.clone()).append(&records).expect("free space")[0];
    let state = log.seal().expect("a working device");
    drop(log);

    let (log, restored) = reopen(&state);
    let restored = restored.expect("the state matches");
    assert!(restored.adopt(kept));
    assert!(![0, u64::MAX].into_iter().any(|bits| restored.adopt(Location::from_bits(bits))));
    drop(restored);
    let (mut appender, value) = (Appender::new(log.clone()), [7; 60_000]);
    while appender.append(&[(b"new", &value)]).is_ok() {}
    assert_eq!(log.pin(kept).read().expect("an intact record").value(), b"1");
    drop((appender, log));
    assert!(reopen(&state).1.is_none());
}

#[test]
fn each_record_takes_one_read_with_either_method() {
    for method in [ReadMethod::Automatic, ReadMethod::Threads] {
        let store = Store::new(32, method, 0);
        let mut appender = Appender::new(store.log.clone());
        store.set(&mut appender, &Vec::from_iter(0..1000), 1000).expect("room");
        store.set(&mut appender, &[1000], 0).expect("room");
        store.set(&mut appender, &[1001], store.log.payload_bytes_max() - 4).expect("room");
        let too_large = store.set(&mut appender, &[1002], BLOCK_BYTES);
        assert!(matches!(too_large, Err(AppendError::TooLarge)));
        let before = store.device.reads();
        assert!(store.check(0..1003).is_empty());
        assert_eq!(store.device.reads() - before, 1002);
        // A reader can be dropped while the device writes to its buffers.
        let mut reader = Reader::new(&store.log).expect("a reader");
        (0..1000).filter_map(|key| store.pin(key)).for_each(|it| reader.push((), it.0));
        reader.poll(|_, _, _| {});
        eprintln!("{method:?} uses {}", reader.method());
        drop((reader, appender));
        store.assert_no_space_has_leaked();
    }
}

/// `strace` makes the system call fail as the default seccomp profile of Docker does.
#[test]
#[ignore = "needs strace"]
fn reads_fall_back_to_threads_if_io_uring_is_forbidden() {
    let strace = |call: &str| {
        let mut command = Command::new("strace");
        command.args(["-f", "-o", "/dev/null", "-e", &format!("trace={call}")]);
        command.args(["-e", &format!("inject={call}:error=EPERM")]);
        command
    };
    for call in ["io_uring_setup", "io_uring_enter"] {
        let mut command = strace(call);
        command.arg(std::env::current_exe().expect("the test binary"));
        let output = command.args(["--nocapture", "each_record_takes"]).output().expect("strace");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && text.contains("Automatic uses threads"), "{text}");
    }
}

#[test]
fn write_amplification_of_a_half_full_device_is_below_one_and_a_half() {
    const LEN: usize = 1024;
    let (store, mut rng) = (Store::new(128, ReadMethod::Automatic, 0), StdRng::seed_from_u64(1));
    let keys = (64 * BLOCK_BYTES / LEN) as u32;
    let mut appender = Appender::new(store.log.clone());
    let mut defragmenter = Defragmenter::new(store.log.clone());
    store.set(&mut appender, &Vec::from_iter(0..keys), LEN).expect("room");
    let mut overwrite = |batches: usize| {
        let before = store.device.written_bytes();
        for _ in 0..batches {
            store.defragment(&mut defragmenter);
            let batch = [(); 120].map(|()| rng.random_range(0..keys));
            store.set(&mut appender, &batch, LEN).expect("defragmentation has made room");
        }
        (store.device.written_bytes() - before) as f64 / (batches * 120 * LEN) as f64
    };
    overwrite(200);
    let amplification = overwrite(200);
    eprintln!("write amplification: {amplification:.2}");
    assert!((1.1..1.5).contains(&amplification), "{amplification}");
    assert!(store.check(0..keys).is_empty());
}

#[test]
fn full_device_keeps_its_records_and_recovers_after_deletions() {
    let store = Store::new(16, ReadMethod::Automatic, 0);
    let mut appender = Appender::new(store.log.clone());
    let mut defragmenter = Defragmenter::new(store.log.clone());
    let mut add = |batch: u32| {
        store.set(&mut appender, &Vec::from_iter(batch * 100..(batch + 1) * 100), 1000)
    };
    let batches =
        (0..).find(|batch| matches!(add(*batch), Err(AppendError::Full))).expect("a limit");
    let written = store.device.written_bytes();
    store.defragment(&mut defragmenter);
    assert!(
        store.device.written_bytes() - written <= BLOCK_BYTES as u64,
        "there is little garbage"
    );
    // No block becomes empty by itself.
    store.delete(|key| key % 2 == 0);
    store.defragment(&mut defragmenter);
    add(batches).expect("defragmentation has made room");
    assert!(store.check(0..(batches + 1) * 100).is_empty());
}

#[test]
fn pinned_record_outlives_its_release_and_the_reuse_of_all_other_blocks() {
    let store = Store::new(16, ReadMethod::Automatic, 0);
    let mut appender = Appender::new(store.log.clone());
    store.set(&mut appender, &[0], 100_000).expect("room");
    let (pinned, value) = store.pin(0).expect("the key exists");
    (0..40).for_each(|_| store.set(&mut appender, &[0], 100_000).expect("room"));
    assert!(pinned.read().expect("the record").value() == value);
    drop((pinned, appender));
    store.assert_no_space_has_leaked();
}

#[test]
fn lost_write_does_not_revive_the_previous_record_at_its_location() {
    let store = Store::new(16, ReadMethod::Automatic, 0);
    let mut appender = Appender::new(store.log.clone());
    (0..40).for_each(|_| store.set(&mut appender, &[0], 100_000).expect("room"));
    store.device.set_faults(&[(Fault::LostWrite, 1.0)]);
    store.set(&mut appender, &[0], 100_000).expect("the device reports success");
    assert!(matches!(store.check(0..1)[..], [ReadError::Corrupt { .. }]));
}

#[test]
fn corrupt_record_stays_an_error_and_does_not_stop_defragmentation() {
    let store = Store::new(16, ReadMethod::Automatic, 0);
    let mut appender = Appender::new(store.log.clone());
    let mut defragmenter = Defragmenter::new(store.log.clone());
    for batch in 0..14 {
        // The records have no padding, so the flipped bit is in one of them.
        store.device.set_faults(&[(Fault::WriteBitFlip, f64::from(batch == 0))]);
        store
            .set(&mut appender, &Vec::from_iter(batch * 32..(batch + 1) * 32), 4076)
            .expect("room");
    }
    let is_corrupt = |key: &u32| store.pin(*key).is_some_and(|it| it.0.read().is_err());
    let before = store.index.lock().clone();
    let Some(corrupt) = (0..32).find(is_corrupt) else { panic!("no record is corrupt") };
    store.delete(|key| key != corrupt && key % (if key < 32 { 4 } else { 2 }) != 1);
    store.defragment(&mut defragmenter);
    assert_eq!(store.check(0..14 * 32).len(), 1);
    let has_stayed =
        |key: &u32| store.index.lock().get(key).is_some_and(|it| it.0 == before[key].0);
    assert!((1..32).step_by(4).all(|key| has_stayed(&key)), "moving them would free no block");
    assert!(store.log.has_room());
}

/// Two writers, a reader and the defragmenter run at once. A read may fail, but is never wrong.
#[test]
fn concurrent_use_of_a_failing_device_never_returns_wrong_data_or_leaks_space() {
    const KEYS: u32 = 600;
    let (seed, mut rng) = seeded_rng();
    let method = [ReadMethod::Automatic, ReadMethod::Threads][seed as usize % 2];
    let (store, is_done) = (&Store::new(24, method, seed), &AtomicBool::new(false));
    // These faults damage no stored record.
    let faults = [Fault::ReadError, Fault::ReadBitFlip, Fault::WriteError];
    store.device.set_faults(&faults.map(|fault| (fault, 0.05)));
    let write = |seed: u64| {
        let (mut rng, mut appender) =
            (StdRng::seed_from_u64(seed), Appender::new(store.log.clone()));
        let mut batch = || {
            let keys: Vec<_> =
                (0..rng.random_range(1..30)).map(|_| rng.random_range(0..KEYS)).collect();
            let result = store.set(&mut appender, &keys, rng.random_range(0..4000));
            result.inspect_err(|_| std::thread::yield_now()).is_ok()
        };
        assert_eq!((0..1_000_000).filter(|_| batch()).take(300).count(), 300);
    };
    let errors = std::thread::scope(|scope| {
        let writers = [rng.random(), rng.random()].map(|seed| scope.spawn(move || write(seed)));
        scope.spawn(|| {
            let mut defragmenter = Defragmenter::new(store.log.clone());
            while !is_done.load(Ordering::Relaxed) {
                store.defragment(&mut defragmenter);
                std::thread::yield_now();
            }
        });
        let reader = scope.spawn(|| {
            let rounds = (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
            rounds.map(|_| store.check(0..KEYS).len()).sum::<usize>()
        });
        let results = writers.map(|writer| writer.join());
        is_done.store(true, Ordering::Relaxed);
        assert!(results.iter().all(Result::is_ok));
        reader.join().expect("every read is right or fails")
    });
    assert!(errors + store.check(0..KEYS).len() > 0, "no fault was injected");
    store.device.set_faults(&[]);
    assert!(store.check(0..KEYS).is_empty());
    store.assert_no_space_has_leaked();
}

/// Needs root, and attaches a loop device to a temporary file.
#[test]
#[ignore = "changes the state of the machine"]
fn raw_device_is_used_unless_it_is_mounted_or_has_a_file_system() {
    let run = |line: String| {
        let output = Command::new("sh").args(["-c", &line]).output().expect("a shell");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    for sector_bytes in [512, 4096] {
        let (file, dir) = (TempFile::new(), TempFile::new());
        let (image, dir) = (file.0.display(), dir.0.display());
        let name =
            run(format!("truncate -s 32M {image} && losetup -f --show -b {sector_bytes} {image}"));
        let (path, detach) =
            (Path::new(&name), format!("umount {dir}; rmdir {dir}; losetup -d {name}"));
        let checked = std::panic::catch_unwind(|| {
            assert!(matches!(open(path, 33 * MIB), Err(OpenError::Size { .. })));
            let log = open(path, 32 * MIB).expect("a blank device");
            assert!(matches!(open(path, 32 * MIB), Err(OpenError::InUse)));
            let locations = Appender::new(log.clone()).append(&[(b"a", b"1"), (b"b", b"2")]);
            let record = log.pin(locations.expect("room")[1]).read().expect("the record");
            assert_eq!(record.value(), b"2");
            drop(log);
            run(format!("mkfs.ext4 -q -F {name}"));
            assert!(matches!(open(path, 32 * MIB), Err(OpenError::ForeignData)));
            run(format!("mkdir {dir} && mount {name} {dir}"));
            assert!(matches!(open(path, 32 * MIB), Err(OpenError::InUse)));
        });
        run(detach);
        checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }
}

#[test]
fn foreign_data_is_refused_and_left_unchanged() {
    let file = TempFile::new();
    let with_byte = |mut bytes: Vec<u8>, at: usize| {
        bytes[at] = 1;
        bytes
    };
    drop(open(&file.0, 4 * MIB).expect("a new file"));
    let (ours, blank) = (std::fs::read(&file.0).expect("the file"), vec![0; 4 << 20]);
    for contents in [
        b"REDIS0011".to_vec(),
        with_byte(blank.clone(), 0x1_0040),
        with_byte(blank.clone(), (4 << 20) - 1),
        // A file system was created on a former log, without erasing the first bytes.
        with_byte(ours.clone(), 1080),
    ] {
        std::fs::write(&file.0, &contents).expect("a writable file");
        assert!(matches!(open(&file.0, 8 * MIB), Err(OpenError::ForeignData)));
        assert!(std::fs::read(&file.0).expect("the file") == contents);
    }
    for contents in [blank, with_byte(ours, (4 << 20) - 1)] {
        std::fs::write(&file.0, &contents).expect("a writable file");
        let log = open(&file.0, 3 * MIB).expect("a blank file or a former log");
        assert!(matches!(open(&file.0, 3 * MIB), Err(OpenError::InUse)));
        assert_eq!(log.usage().free_blocks, 16);
    }
    assert!(matches!(open(&file.0, 3 * MIB - 1), Err(OpenError::Size { .. })));
    assert!(matches!(open(Path::new("/dev/null"), 3 * MIB), Err(OpenError::UnsupportedType)));
}
