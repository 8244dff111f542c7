//! Backups in a real S3-compatible server. `scripts/test` installs SeaweedFS from conda-forge.

use std::fs::File;
use std::process::{Child, Command};

use rand::RngCore;
use rustix::process::{Pid, Signal, kill_process};

use super::{Storage, address, cluster, data, info, wait_for_upload};
use crate::migration::slots::ok;
use crate::support::{free_ports, program, wait_until};

const IDENTITIES: &str = r#"{"identities": [{
    "name": "test",
    "credentials": [{"accessKey": "access", "secretKey": "secret"}],
    "actions": ["Admin", "Read", "Write", "List"]
}]}"#;

/// A SeaweedFS process, which is killed when this is dropped.
pub(crate) struct SeaweedFs {
    process: Child,
    first_port: u16,
}

impl SeaweedFs {
    pub(crate) fn start(storage: &mut Storage) -> Self {
        let mut command = Command::new(program("weed"));
        let (dir, first_port) = (&storage.dir, free_ports(4));
        std::fs::write(dir.join("s3.json"), IDENTITIES).expect("a writable directory");
        command.args(["server", "-filer", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]);
        command.args(["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
        command.args(["-master.peers=none", "-master.volumeSizeLimitMB=128", "-volume.max=32"]);
        command.arg("-volume.minFreeSpace=0").arg(format!("-dir={}", dir.display()));
        for (service, port) in ["master", "volume", "filer", "s3"].iter().zip(first_port..) {
            command.arg(format!("-{service}.port={port}"));
        }
        let log = File::create(dir.join("seaweedfs.log")).expect("a writable directory");
        let process = command.current_dir(dir).stderr(log).spawn().expect("SeaweedFS starts");
        // The first write creates the bucket.
        storage.url = "s3://backups/production".to_owned();
        storage.env = vec![
            ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{}", first_port + 3)),
            ("AWS_ACCESS_KEY_ID", "access".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
        ];
        Self { process, first_port }
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.process.id() as i32).expect("a process ID");
        kill_process(pid, signal).expect("SeaweedFS is running");
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        // The names of its sockets end with a port, or with that port plus 10,000.
        let ports = (self.first_port..self.first_port + 4).flat_map(|port| [port, port + 10_000]);
        let endings: Vec<_> = ports.map(|port| format!("-{port}.sock")).collect();
        for file in std::fs::read_dir("/tmp").into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            if name.starts_with("seaweedfs-") && endings.iter().any(|it| name.ends_with(it)) {
                let _ = std::fs::remove_file(file.path());
            }
        }
    }
}

#[test]
#[ignore = "needs SeaweedFS"]
fn s3_backup_survives_an_outage_a_slot_migration_and_a_failover() {
    let mut storage = Storage::directory();
    let s3 = SeaweedFs::start(&mut storage);
    check_large_snapshot_and_outage(&mut storage, &s3);
    storage.url = "s3://backups/cluster".to_owned();
    cluster::check_migration_and_failover(&storage);
}

fn check_large_snapshot_and_outage(storage: &mut Storage, s3: &SeaweedFs) {
    let options = ["--backup-snapshot-interval", "1", "--repl-diskless-sync-delay", "0"];
    let server = storage.start_server(&[&options[..], &["--rdbcompression", "no"]].concat());
    wait_for_upload(&[&server]);
    s3.signal(Signal::STOP);
    // This is more than two parts of a multipart upload and the window of a transfer.
    let (mut client, mut value) = (server.client(), vec![0; 1 << 20]);
    for n in 0..24 {
        rand::rng().fill_bytes(&mut value);
        assert_eq!(client.call(&[b"SET", &[n][..], &value]).to_string(), "+OK");
    }
    let lag = || info(&server, "backup_lag_seconds").parse::<f64>().expect("a number");
    wait_until("the outage shows", || lag() > 3.0 && info(&server, "backup_status") != "streaming");
    // A snapshot that waits for the storage must not delay another one.
    ok(&server, "SAVE");
    ok(&server, "CONFIG SET backup-snapshot-interval 1000");
    s3.signal(Signal::CONT);
    wait_for_upload(&[&server]);
    let before = data(&[&server]);
    assert_eq!(storage.restore(""), before);
    let backup = storage.succeed(&format!("create URL --from {}", address(&server)));
    let id = backup["backup"]["id"].as_str().expect("an ID");
    assert_eq!(storage.restore(&format!("--id {id}")), before);
    storage.succeed("verify URL");
    storage.env.push(("AWS_SECRET_ACCESS_KEY", "wrong".to_owned()));
    storage.fail("list URL", "SignatureDoesNotMatch");
    storage.env.pop();
}
