//! `tsubame merge-acl`: combines the users that a deployment declares with those that `ACL SAVE`
//! wrote. The Helm chart runs it before each start of a pod.

use std::io;
use std::path::{Path, PathBuf};

use tsubame_acl::{Catalog, DEFAULT_USER, RuleContext, User, read_file, write_file};

use super::print;

const DETAILS: &str = "\
A declared user replaces a saved user of the same name. A user that is no longer declared is
removed; ACLFILE.declared records the declared users for that purpose. The default user is always
removed, so that requirepass sets its password. All other saved users are kept. Roles are merged in
the same way. A saved user loses a role that is removed.

If a file is invalid, nothing is changed.";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub(super) struct Args {
    /// The server's aclfile. It is created if it does not exist.
    aclfile: PathBuf,
    /// ACL files with the declared users. Later files take precedence.
    declared: Vec<PathBuf>,
}

pub(super) fn run(args: &Args, catalog: &Catalog) -> io::Result<()> {
    let mut record = args.aclfile.clone().into_os_string();
    record.push(".declared");
    let record = Path::new(&record);
    let mut declared = Vec::new();
    for file in &args.declared {
        let mut users = read(file, catalog)?;
        if users.extract_if(.., |user| user.name == DEFAULT_USER.as_bytes()).count() > 0 {
            print(&format!("Ignoring the default user in {}.\n", file.display()));
        }
        remove(&mut declared, &users);
        declared.extend(users);
    }
    let mut saved = read_if_present(&args.aclfile, catalog)?;
    saved.retain(|user| user.name != DEFAULT_USER.as_bytes());
    remove(&mut saved, &read_if_present(record, catalog)?);
    remove(&mut saved, &declared);
    let roles = Vec::from_iter(saved.iter().chain(&declared).filter(|it| it.is_role()).cloned());
    let find_role = |name: &[u8]| roles.iter().find(|role| role.name == name);
    for user in &mut declared {
        user.resolve_roles(find_role).map_err(io::Error::other)?;
    }
    for error in saved.iter_mut().filter_map(|user| user.resolve_roles(find_role).err()) {
        print(&format!("{error}. Keeping the user without it.\n"));
    }
    // The record is written last, so that a run after a crash still removes the former users.
    write(&args.aclfile, saved.iter().chain(&declared))?;
    write(record, declared.iter())?;
    let (name, declared, saved) = (args.aclfile.display(), declared.len(), saved.len());
    print(&format!("{name} has {declared} declared and {saved} saved user(s).\n"));
    Ok(())
}

/// Removes the users that have the name of one of `others`.
fn remove(users: &mut Vec<User>, others: &[User]) {
    users.retain(|user| others.iter().all(|other| other.name != user.name));
}

fn read(path: &Path, catalog: &Catalog) -> io::Result<Vec<User>> {
    let context = RuleContext { catalog, all_channels: false };
    read_file(path, &path.to_string_lossy(), context).map_err(io::Error::other)
}

fn read_if_present(path: &Path, catalog: &Catalog) -> io::Result<Vec<User>> {
    if path.try_exists()? { read(path, catalog) } else { Ok(Vec::new()) }
}

fn write<'a>(path: &Path, users: impl Iterator<Item = &'a User>) -> io::Result<()> {
    write_file(path, users)
        .map_err(|error| io::Error::other(format!("cannot write {}: {error}", path.display())))
}
