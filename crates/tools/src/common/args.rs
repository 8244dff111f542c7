//! The options that several tools share.

use super::{Connector, Result, TlsFiles, password_from_env};

#[derive(clap::Args)]
pub(crate) struct CommonArgs {
    /// Prints the planned changes without making them.
    #[arg(long, global = true)]
    pub(crate) dry_run: bool,
    /// Prints one JSON object instead of text.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// The time limit for each step. It does not apply to the transfer of keys.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 300)]
    pub(crate) timeout: u32,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(clap::Args)]
pub(crate) struct ConnectionArgs {
    /// The ACL user. The password is read from REDISCLI_AUTH.
    #[arg(long, global = true, value_name = "NAME", default_value = "default")]
    user: String,
    /// Connects with TLS. Each PORT must be a TLS port.
    #[arg(long, global = true)]
    tls: bool,
    /// The certificate of the trusted authority, instead of the system's.
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<String>,
    /// The client certificate. Needs --cacert and --key.
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<String>,
    /// The private key of the client certificate.
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<String>,
}

impl ConnectionArgs {
    pub(crate) fn connector(&self) -> Result<Connector> {
        let files = TlsFiles { cacert: &self.cacert, cert: &self.cert, key: &self.key };
        let tls = files.load(self.tls, "--")?;
        Ok(Connector { user: self.user.clone(), password: password_from_env(), tls })
    }
}
