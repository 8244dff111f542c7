//! `tsubame convert-rdb INPUT OUTPUT`: rewrites a native snapshot in the standard format.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tsubame_base::sys::{create_temp_file, inherit_mode, sync_parent_dir};
use tsubame_config::Config;
use tsubame_storage::keyspace::FromConfig;
use tsubame_storage::rdb::{Format, RdbError, convert_native};
use tsubame_types::Limits;

#[derive(clap::Args)]
pub(super) struct Args {
    /// A dump or an AOF base that was saved with `rdb-format native`.
    input: PathBuf,
    /// The file to create or replace. It can be the input, if its server is stopped.
    output: PathBuf,
}

pub(super) fn run(Args { input, output }: &Args) -> io::Result<()> {
    let temp = output.with_file_name(format!("temp-convert-{}.rdb", std::process::id()));
    let (format, keys) = convert(input, &temp, output).map_err(|error| {
        // The file may not exist.
        let _ = fs::remove_file(&temp);
        io::Error::other(format!(
            "cannot convert {} to {}: {error}",
            input.display(),
            output.display()
        ))
    })?;
    let version = format.version();
    // The reader may have closed the pipe.
    let _ = writeln!(
        io::stdout(),
        "Wrote {keys} keys to {} in RDB version {version}",
        output.display()
    );
    Ok(())
}

fn convert(input: &Path, temp: &Path, output: &Path) -> Result<(Format, u64), RdbError> {
    let (input, file) = (File::open(input)?, create_temp_file(temp)?);
    file.set_permissions(PermissionsExt::from_mode(
        input.metadata()?.permissions().mode() & 0o770,
    ))?;
    inherit_mode(temp, output)?;
    let converted = convert_native(input, &file, &Limits::from_config(&Config::default()))?;
    file.sync_all()?;
    fs::rename(temp, output)?;
    sync_parent_dir(output)?;
    Ok(converted)
}
