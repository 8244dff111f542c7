//! `tsubame backup`: creates, lists, verifies and restores backups. The storage format is in
//! [`tsubame_backup`]. See `docs/internals/backup.md`.

mod args;
mod create;
mod list;
mod replay;
mod restore;
mod stage;
mod verify;

use std::io;
use std::path::Path;

use tsubame_config::BackupUrl;

use self::args::Action;
pub(super) use self::args::Args;
use crate::common::{Error, Interrupt, Result, Session, block_on};
use tsubame_backup::catalog::Catalog;
use tsubame_backup::{Store, StoreError};

pub(super) fn run(args: Args) -> io::Result<()> {
    let session = Session::new(&args.common)?;
    let interrupt = Interrupt::register()?;
    let result = block_on(async {
        let session = &session;
        match &args.action {
            Action::Create { url, from } => {
                interrupt.or(create::run(session, &open(url)?, from)).await
            }
            Action::List { url } => interrupt.or(list::run(session, &open_existing(url)?)).await,
            Action::Verify { url, id, work_dir } => {
                interrupt
                    .or(verify::run(session, &open_existing(url)?, id, work_dir.as_deref()))
                    .await
            }
            Action::Restore(args) => restore::run(session, args, &interrupt).await,
        }
    })?;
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

/// Like [`open`], but fails if a directory is missing. Its listing would be empty, which hides a
/// mistyped path or an unmounted volume.
fn open_existing(url: &str) -> Result<Store> {
    let store = open(url)?;
    if let Ok(BackupUrl::Directory(path)) = BackupUrl::parse(store.url()) {
        std::fs::read_dir(path).map_err(file_error(Path::new(path)))?;
    }
    Ok(store)
}

/// Reads the catalog, limited to `ids` unless that is empty. Fails if that leaves nothing.
async fn load_catalog(store: &Store, ids: &[String]) -> Result<Catalog> {
    let mut catalog = Catalog::load(store).await?;
    if !ids.is_empty() {
        catalog.backups.retain(|backup| ids.contains(&backup.id));
        catalog.timelines.retain(|timeline| ids.contains(&timeline.id));
        catalog.damaged.retain(|(id, _)| ids.contains(id));
    }
    let is_found = |id: &&String| {
        let (backups, timelines) = (catalog.backups.iter(), catalog.timelines.iter());
        let damaged = catalog.damaged.iter().map(|(id, _)| id);
        backups
            .map(|it| &it.id)
            .chain(timelines.map(|it| &it.id))
            .chain(damaged)
            .any(|it| it == *id)
    };
    if let Some(id) = ids.iter().find(|id| !is_found(id)) {
        return Err(Error::Other(format!("{} has no backup with the ID {id}", store.url())));
    }
    if catalog.backups.is_empty() && catalog.latest_ms().is_none() && catalog.damaged.is_empty() {
        return Err(Error::Other(format!("{} has no complete backup", store.url())));
    }
    Ok(catalog)
}

/// Returns a function that adds `path` to an I/O error.
fn file_error(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Other(format!("{}: {error}", path.display()))
}
