//! Connects commands to the ACL system: builds the catalog that ACL rules are resolved against, and
//! the access request of a call.

use std::sync::LazyLock;

use smallvec::SmallVec;
use tsubame_acl::{
    AccessRequest, Account, Catalog, CatalogEntry, ChannelAccess, DatabaseAccess, Denial,
    DenialReason, KeyAccess, KeyFilter, User,
};
use tsubame_base::protocol::{Args, OwnedArgs, parse_i64};
use tsubame_storage::keyspace::SEARCH_DB;

use super::cx::Cx;
use super::spec::{Acl, Channels, Flags, KeyFlags};
use super::table::{Command, CommandTable};
use crate::pubsub::ChannelKind;
use crate::server::Server;

/// Returns the catalog of all commands under their declared names. ACL rules are not affected by
/// `rename-command`.
pub fn catalog() -> &'static Catalog {
    static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| Acl::all().names().collect());
    static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
        let to_entry = |command: &Command| CatalogEntry {
            name: command.full_name.clone(),
            categories: command.spec.acl_categories().bits(),
            parent: command.parent,
        };
        let commands = CommandTable::get().all().iter().map(to_entry).collect();
        let bits = Acl::all().iter().map(|category| category.bits());
        let extensions =
            CommandTable::get().extension_categories.iter().map(|(name, acl)| (*name, acl.bits()));
        let categories = NAMES.iter().map(String::as_str).zip(bits).chain(extensions);
        Catalog::new(commands, categories.collect())
    });
    &CATALOG
}

/// Returns `true` if the client is allowed to run the current command and to read every key.
pub fn may_read_all_keys(cx: &Cx<'_>, args: &Args<'_>) -> bool {
    let (Some(command), Some(account)) = (CommandTable::get().find(args.at(0)), &cx.client.user)
    else {
        return false;
    };
    let request = command.access_request(args, cx.client.db, cx.server.engine.store.databases());
    account.user().allows_with_all_keys_readable(&request)
}

/// Returns `true` if `user` may run a command that accesses no key, by its declared name.
pub fn may_call(user: &User, name: &str) -> bool {
    user.check(&bare_request(name)).is_ok()
}

/// Returns `true` if `user` may subscribe to a channel or pattern.
pub fn may_subscribe(user: &User, kind: ChannelKind, name: &[u8]) -> bool {
    let mut request = bare_request(match kind {
        ChannelKind::Channel => "subscribe",
        ChannelKind::Pattern => "psubscribe",
        ChannelKind::Shard => "ssubscribe",
    });
    request.first_arg = Some(name);
    let is_pattern = kind == ChannelKind::Pattern;
    request.channels.push(ChannelAccess { arg_index: 1, name, is_pattern });
    user.check(&request).is_ok()
}

fn bare_request<'a>(name: &str) -> AccessRequest<'a> {
    let command = catalog().find(name.as_bytes()).expect("the command is declared");
    AccessRequest { command, ..AccessRequest::default() }
}

impl Server {
    /// Checks that `user` may run a command in database `db`, and may read `other_keys`, which its
    /// arguments do not name. Does not record a denial in `ACL LOG`.
    pub fn check_permission<'a>(
        &self,
        user: &User,
        db: u16,
        command: &Command,
        args: &Args<'a>,
        other_keys: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), Denial> {
        let mut request = command.access_request(args, db, self.engine.store.databases());
        let read = |name| KeyAccess { arg_index: 0, name, reads: true, writes: false };
        request.keys.extend(other_keys.into_iter().map(read));
        user.check(&request)?;
        if command.spec.needs_all_keys.applies_to(args) {
            let database = |number| DatabaseAccess { number, arg_index: 0 };
            request.databases = (0..self.engine.store.databases()).map(database).collect();
            let any_key = KeyAccess { writes: true, ..read(b"") };
            if !user.allows_with_prefixes(&request, &[any_key]) {
                return Err(Denial { reason: DenialReason::Command, arg_index: 0 });
            }
        }
        let is_denied = |key: &&KeyAccess<'_>| {
            self.is_feed_stream(db, key.name)
                && !command.flags.intersects(Flags::ADMIN)
                && !self.may_use_feed(user, &request, db, key.name)
        };
        match request.keys.iter().find(is_denied) {
            Some(key) => Err(Denial { reason: DenialReason::Key, arg_index: key.arg_index }),
            None => Ok(()),
        }
    }

    /// Returns `true` if `user` may read every key that the feed with this stream covers. Writes
    /// need that too, because some of them, such as `XCLAIM`, return entries.
    fn may_use_feed(&self, user: &User, request: &AccessRequest<'_>, db: u16, key: &[u8]) -> bool {
        match self.config.change_feed.all().iter().find(|feed| feed.has_stream(db, key)) {
            Some(feed) => user.allows_with_patterns(request, &feed.patterns()),
            // Only the primary knows the definition.
            None => user.allows_with_all_keys_readable(request),
        }
    }

    /// Returns the filter that every key name must pass which the call `args` shows without having
    /// received it as an argument.
    #[inline]
    pub fn key_filter(&self, account: Option<&Account>, args: &Args<'_>) -> KeyFilter {
        if account.is_some_and(Account::is_unrestricted) {
            return KeyFilter::ALL;
        }
        let command = self.commands.resolve(args);
        command.map_or_else(|| KeyFilter::new(None, 0), |it| KeyFilter::new(account, it.id))
    }

    /// Returns `true` if `user` may run a command, and may read every key that starts with one of
    /// `prefixes` in the database of search indexes. With `writes`, it must be allowed to change
    /// them too.
    pub fn may_use_prefixes<'a>(
        &self,
        user: &User,
        args: &Args<'a>,
        prefixes: impl Iterator<Item = &'a [u8]>,
        writes: bool,
    ) -> bool {
        let Some(command) = self.commands.resolve(args) else { return false };
        let request = command.access_request(args, SEARCH_DB, self.engine.store.databases());
        let prefixes = prefixes.map(|name| KeyAccess { arg_index: 0, name, reads: true, writes });
        user.allows_with_prefixes(&request, &prefixes.collect::<Vec<_>>())
    }

    /// Returns `true` if the command `argv` exists and `user` may run it in database `db`.
    pub fn may_run(&self, user: &User, db: u16, argv: &[&str]) -> bool {
        let args = OwnedArgs::from_slices(argv.iter().map(|arg| arg.as_bytes()));
        let args = args.view();
        let command = self.commands.resolve(&args);
        command.is_some_and(|command| self.check_permission(user, db, command, &args, []).is_ok())
    }
}

impl Command {
    /// Returns the keys, channels and databases that a call accesses. `db` is the selected database
    /// and `databases` is the number of databases.
    fn access_request<'a>(&self, args: &Args<'a>, db: u16, databases: u16) -> AccessRequest<'a> {
        let keys = self.keys(args).unwrap_or_default().into_iter().map(|key| KeyAccess {
            arg_index: key.index,
            name: args.at(key.index),
            reads: key.flags.intersects(KeyFlags::ACCESS),
            writes: key
                .flags
                .intersects(KeyFlags::INSERT.union(KeyFlags::DELETE).union(KeyFlags::UPDATE)),
        });
        AccessRequest {
            command: self.id,
            is_no_auth: self.flags.intersects(Flags::NO_AUTH),
            first_arg: args.get(1),
            databases: self.databases(args, db, databases),
            keys: keys.collect(),
            channels: self.channels(args),
        }
    }

    fn channels<'a>(&self, args: &Args<'a>) -> SmallVec<[ChannelAccess<'a>; 2]> {
        let count = match self.spec.channels {
            Channels::None => 0,
            Channels::First => 1,
            Channels::All | Channels::Patterns => usize::MAX,
        };
        let is_pattern = self.spec.channels == Channels::Patterns;
        let channels = args.iter().enumerate().skip(1).take(count);
        channels.map(|(at, name)| ChannelAccess { arg_index: at, name, is_pattern }).collect()
    }

    /// Returns the databases that a call accesses: those in its arguments, provided that all of
    /// them are valid, and the selected one if the command uses it.
    fn databases(&self, args: &Args<'_>, db: u16, db_count: u16) -> SmallVec<[DatabaseAccess; 2]> {
        if self.flags.intersects(Flags::ALL_DBS) {
            return (0..db_count).map(|number| DatabaseAccess { number, arg_index: 0 }).collect();
        }
        let db_args = self.spec.find_databases.map(|find| find(args)).unwrap_or_default();
        let number = |at: usize| {
            let number = parse_i64(args.get(at)?).and_then(|number| u16::try_from(number).ok())?;
            (number < db_count).then_some(DatabaseAccess { number, arg_index: at })
        };
        let db_args: Option<SmallVec<[DatabaseAccess; 2]>> =
            db_args.into_iter().map(number).collect();
        let mut uses = db_args.unwrap_or_default();
        if self.uses_selected_db(args) {
            uses.push(DatabaseAccess { number: db, arg_index: 0 });
        }
        uses
    }

    fn uses_selected_db(&self, args: &Args<'_>) -> bool {
        let has_keys = self.spec.may_have_keys(args);
        let data_categories = Acl::KEYSPACE.union(Acl::READ).union(Acl::WRITE);
        // SWAPDB has no keys in the selected database and names its databases explicitly.
        let names_all_dbs = self.spec.find_databases.is_some() && !has_keys;
        !names_all_dbs
            && (has_keys
                || self.spec.flags.intersects(Flags::READONLY)
                || self.spec.acl_categories().intersects(data_categories))
    }
}
