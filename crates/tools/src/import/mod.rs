//! `tsubame import`: copies the data of another deployment while it is in use.
//!
//! The tool copies values, not commands, so it works for multi-key commands across slots. After the
//! [`preflight`], [`transfer`] reads keys from the [`source`] and writes them to the [`target`].
//! Keyspace notifications ([`feed`]) name the keys that must be copied again. A [`restore`] has RDB
//! files as its source. See `docs/internals/import.md`.

mod activity;
mod args;
mod compatibility;
mod dump;
mod export;
mod feed;
mod feed_streams;
mod functions;
mod indexes;
mod losses;
mod payloads;
mod preflight;
mod rdb_file;
mod restore;
mod rules;
mod source;
mod stored;
mod survey;
mod target;
mod transfer;

use std::io;

pub(super) use self::args::Args;
use self::losses::Losses;
pub(super) use self::rdb_file::{Contents, RdbFile};
pub(super) use self::restore::Restore;
use self::source::SourceSide;
use self::transfer::Transfer;
use crate::ServerCommands;
use crate::common::{
    Deployment, Error, Interrupt, Result, Session, block_on, is_refusal, unless_refused,
};

type Key = bytes::Bytes;

pub(super) fn run(args: &Args, commands: ServerCommands) -> io::Result<()> {
    let (session, interrupt) = (args.session()?, Interrupt::register()?);
    let remedy = "Use --accept-losses to import the rest";
    let losses = Losses::new(&session.report, args.accept_losses, remedy);
    let result = block_on(import(&session, args, commands, &losses, &interrupt))?;
    losses.add_to_report();
    session.report.finish(result.as_ref().err());
    Ok(result?)
}

async fn import(
    session: &Session,
    args: &Args,
    commands: ServerCommands,
    losses: &Losses<'_>,
    interrupt: &Interrupt,
) -> Result<()> {
    let (source, target) = interrupt.or(connect(session, args)).await?;
    let report = &session.report;
    interrupt.or(preflight::run(report, args, commands, &source, target.as_ref(), losses)).await?;
    match target.filter(|_| !args.check) {
        Some(target) => {
            Transfer::new(session, args, commands, &source, &target, losses).run(interrupt).await
        }
        None => {
            report.say("The source can move. Nothing has changed.");
            Ok(())
        }
    }
}

async fn connect(session: &Session, args: &Args) -> Result<(SourceSide, Option<Deployment>)> {
    let source =
        Deployment::connect(args.source_connector()?, &args.from).await.map_err(|error| {
            // The connector's hint names the option for the target.
            let text = error.to_string().replace("use --tls", "use --source-tls");
            Error::Other(format!("cannot use the source: {text}"))
        })?;
    let target = match &args.target {
        Some(address) => Some(Deployment::connect(session.connector.clone(), address).await?),
        None => None,
    };
    Ok((SourceSide::probe(source, target.as_ref()).await?, target))
}
