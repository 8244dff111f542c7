//! `tsubame backup`: creates, lists, verifies and restores backups. The storage format is in
//! [`crate::backup`]. See `docs/internals/backup.md`.

mod args;
mod create;
mod list;
mod load;
mod rdb_file;
mod replay;
mod restore;
mod stage;
mod verify;

use std::io;
use std::path::Path;

use self::args::Action;
pub(super) use self::args::Args;
use super::cluster::{Error, Interrupt, Result, Session, block_on};
use crate::backup::catalog::Catalog;
use crate::backup::{Store, StoreError};

pub(super) fn run(args: Args) -> io::Result<()> {
    let session = Session::new(&args.common)?;
    let interrupt = Interrupt::register()?;
    let result = block_on(interrupt.or(async {
        match &args.action {
            Action::Create { url, from } => create::run(&session, &open(url)?, from).await,
            Action::List { url } => list::run(&session, &open(url)?).await,
            Action::Verify { url, id } => verify::run(&session, &open(url)?, id.as_deref()).await,
            Action::Restore(args) => restore::run(&session, args).await,
        }
    }))?;
    session.report.finish(result.as_ref().err());
    Ok(result?)
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Other(error.to_string())
    }
}

/// Opens a backup URL or a directory, whose path may be relative.
fn open(url: &str) -> Result<Store> {
    if url.contains("://") {
        return Ok(Store::open(url)?);
    }
    let path = std::fs::canonicalize(url).or_else(|_| std::path::absolute(url));
    Ok(Store::open(&path.map_err(file_error(Path::new(url)))?.to_string_lossy())?)
}

/// Reads the catalog, or only the backup or timeline `id`. Fails if that leaves nothing.
async fn load_catalog(store: &Store, id: Option<&str>) -> Result<Catalog> {
    let mut catalog = Catalog::load(store).await?;
    if let Some(id) = id {
        catalog.backups.retain(|backup| backup.id == id);
        catalog.timelines.retain(|timeline| timeline.id == id);
        catalog.damaged.retain(|(damaged_id, _)| damaged_id == id);
    }
    if catalog.backups.is_empty() && catalog.latest_ms().is_none() && catalog.damaged.is_empty() {
        let name = id.map_or(String::new(), |id| format!(" with the ID {id}"));
        return Err(Error::Other(format!("{} has no complete backup{name}", store.url())));
    }
    Ok(catalog)
}

/// Returns a function that adds `path` to an I/O error.
fn file_error(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Other(format!("{}: {error}", path.display()))
}
