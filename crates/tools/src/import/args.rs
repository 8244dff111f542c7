//! The command line of `tsubame import`.

use std::time::Duration;

use crate::common::{ConnectionArgs, Connector, Report, Result, Session, TlsFiles};

const DETAILS: &str = "\
The source and the target can each be a standalone server, a replication group or a cluster. The
source must be Redis 6 or later, Valkey or Tsubame. It may deny CONFIG, DEBUG, PSYNC and DUMP.

Set the password of the source in the environment variable TSUBAME_SOURCE_AUTH, and that of the
target in REDISCLI_AUTH. The options --user, --tls, --cacert, --cert and --key apply to the target.

To continue an interrupted import, run it again with --replace.";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(crate) struct Args {
    /// The HOST:PORT of the target, or of any of its nodes. It is optional with --check.
    #[arg(required_unless_present = "check")]
    pub(super) target: Option<String>,
    /// The source, or any of its nodes.
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) from: String,
    /// Only reports whether the source can move. Exits with status 1 if it cannot.
    #[arg(long, alias = "dry-run")]
    pub(super) check: bool,
    /// Keeps copying changes until SIGINT or SIGTERM, and then completes the import. This needs
    /// keyspace notifications, which the tool enables until it exits if the source allows that.
    #[arg(long)]
    pub(super) follow: bool,
    /// Omits the verification after the signal, so that the writers can restart sooner.
    #[arg(long, requires = "follow")]
    pub(super) quick_finish: bool,
    /// Accepts a target that has keys, as after an interrupted import. Deletes the keys and
    /// functions that the source does not have.
    #[arg(long)]
    pub(super) replace: bool,
    /// Continues although some data cannot be copied, or not exactly.
    #[arg(long)]
    pub(super) accept_losses: bool,
    /// Starts although the keys do not seem to fit in the target's maxmemory. The import still fails
    /// if the target evicts or refuses a key.
    #[arg(long)]
    pub(super) skip_memory_check: bool,
    /// Accepts a target that lacks the eviction rules or change feeds of the source.
    #[arg(long)]
    pub(super) force: bool,
    /// The ACL user on the source.
    #[arg(long, value_name = "NAME", default_value = "default")]
    source_user: String,
    /// Connects to the source with TLS.
    #[arg(long)]
    source_tls: bool,
    /// Like --cacert, for the source.
    #[arg(long, value_name = "FILE")]
    source_cacert: Option<String>,
    /// Like --cert, for the source.
    #[arg(long, value_name = "FILE")]
    source_cert: Option<String>,
    /// Like --key, for the source.
    #[arg(long, value_name = "FILE")]
    source_key: Option<String>,
    /// Prints one JSON object instead of text.
    #[arg(long)]
    json: bool,
    /// The time limit for outstanding notifications. It does not apply to the transfer of keys.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u32,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl Args {
    /// Returns a session whose connector is that of the target.
    pub(super) fn session(&self) -> Result<Session> {
        Ok(Session {
            connector: self.connection.connector()?,
            report: Report::new(self.json, self.check),
            timeout: Duration::from_secs(self.timeout.into()),
        })
    }

    pub(super) fn source_connector(&self) -> Result<Connector> {
        let (cacert, cert, key) = (&self.source_cacert, &self.source_cert, &self.source_key);
        Ok(Connector {
            user: self.source_user.clone(),
            password: std::env::var("TSUBAME_SOURCE_AUTH").ok(),
            tls: TlsFiles { cacert, cert, key }.load(self.source_tls, "--source-")?,
        })
    }
}
