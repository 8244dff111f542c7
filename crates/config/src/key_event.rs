//! Everything that can happen to a key, and who learns of it. The write hook of the keyspace
//! executes this table. `notify-keyspace-events` selects its classes, and `change-feed` its names.

const NOTHING: u8 = 0;
const CAPTURES: u8 = 1;
const INVALIDATES: u8 = 2;
const WAKES: u8 = 4;
const ALL: u8 = CAPTURES | INVALIDATES | WAKES;

macro_rules! key_events {
    ($($class:ident, $effects:expr => { $($variant:ident = $name:literal),+ $(,)? })+) => {
        /// What has happened to a key.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum KeyEvent {
            $($($variant,)+)+
        }

        const NAMES: &[&str] = &[$($($name,)+)+];
        const ROWS: &[(KeyEvent, NotifyClass, u8)] =
            &[$($((KeyEvent::$variant, NotifyClass::$class, $effects),)+)+];
    };
}

key_events! {
    GENERIC, ALL => {
        Del = "del", Expire = "expire", Persist = "persist", RenameFrom = "rename_from",
        RenameTo = "rename_to", MoveFrom = "move_from", MoveTo = "move_to", CopyTo = "copy_to",
        Restore = "restore", Bless = "bless", Unbless = "unbless", TsIncrby = "ts.incrby",
        TsDecrby = "ts.decrby",
    }
    EXPIRED, ALL => { Expired = "expired" }
    EVICTED, ALL => { Evicted = "evicted" }
    STRING, ALL => {
        Set = "set", Append = "append", Setrange = "setrange", Incrby = "incrby",
        Incrbyfloat = "incrbyfloat", Setbit = "setbit", Pfadd = "pfadd",
    }
    HASH, ALL => {
        Hset = "hset", Hdel = "hdel", Hincrby = "hincrby", Hincrbyfloat = "hincrbyfloat",
        Hexpire = "hexpire", Hpersist = "hpersist", Hexpired = "hexpired",
    }
    LIST, ALL => {
        Lpush = "lpush", Rpush = "rpush", Lpop = "lpop", Rpop = "rpop", Linsert = "linsert",
        Lset = "lset", Lrem = "lrem", Ltrim = "ltrim", Sortstore = "sortstore",
    }
    SET, ALL => {
        Sadd = "sadd", Srem = "srem", Spop = "spop", Sinterstore = "sinterstore",
        Sunionstore = "sunionstore", Sdiffstore = "sdiffstore", Sexpire = "sexpire",
        Spersist = "spersist", Sexpired = "sexpired",
    }
    ZSET, ALL => {
        Zadd = "zadd", Zincr = "zincr", Zrem = "zrem", Zremrangebyscore = "zremrangebyscore",
        Zremrangebyrank = "zremrangebyrank", Zremrangebylex = "zremrangebylex", Zpopmin = "zpopmin",
        Zpopmax = "zpopmax", Zunionstore = "zunionstore", Zinterstore = "zinterstore",
        Zdiffstore = "zdiffstore", Zrangestore = "zrangestore", Georadiusstore = "georadiusstore",
        Geosearchstore = "geosearchstore",
    }
    ARRAY, ALL => {
        Arset = "arset", Armset = "armset", Ardel = "ardel", Ardelrange = "ardelrange",
        Arinsert = "arinsert", Arring = "arring", Arseek = "arseek",
    }
    STREAM, ALL => { Xadd = "xadd" }
    STREAM, CAPTURES | INVALIDATES => { Xdel = "xdel", Xtrim = "xtrim" }
    STREAM, NOTHING => {
        Xsetid = "xsetid", XgroupCreate = "xgroup-create", XgroupSetid = "xgroup-setid",
        XgroupCreateconsumer = "xgroup-createconsumer", XgroupDelconsumer = "xgroup-delconsumer",
    }
    // The blocked consumers of the group receive an error.
    STREAM, WAKES => { XgroupDestroy = "xgroup-destroy" }
    MODULE, ALL => {
        JsonSet = "json.set", JsonMset = "json.mset", JsonMerge = "json.merge",
        JsonDel = "json.del", JsonClear = "json.clear", JsonToggle = "json.toggle",
        JsonStrappend = "json.strappend", JsonNumincrby = "json.numincrby",
        JsonNummultby = "json.nummultby", JsonNumpowby = "json.numpowby",
        JsonArrappend = "json.arrappend", JsonArrinsert = "json.arrinsert",
        JsonArrpop = "json.arrpop", JsonArrtrim = "json.arrtrim", TsCreate = "ts.create",
        TsAlter = "ts.alter", TsAdd = "ts.add", TsAddDest = "ts.add:dest",
    }
    MODULE, CAPTURES | INVALIDATES => {
        TsDel = "ts.del", TsCreateruleSrc = "ts.createrule:src",
        TsCreateruleDest = "ts.createrule:dest", TsDeleteruleSrc = "ts.deleterule:src",
        TsDeleteruleDest = "ts.deleterule:dest",
    }
    // Redis has no keyspace events for these commands.
    NONE, ALL => {
        Bitconvert = "bitconvert", Pfcount = "pfcount", Pfdebug = "pfdebug", Vadd = "vadd",
        Vrem = "vrem", Vsetattr = "vsetattr", FtSugadd = "ft.sugadd", FtSugdel = "ft.sugdel",
        BfReserve = "bf.reserve", BfAdd = "bf.add", BfMadd = "bf.madd", BfInsert = "bf.insert",
        BfLoadchunk = "bf.loadchunk", CfReserve = "cf.reserve", CfAdd = "cf.add",
        CfAddnx = "cf.addnx", CfInsert = "cf.insert", CfInsertnx = "cf.insertnx", CfDel = "cf.del",
        CfCompact = "cf.compact", CfLoadchunk = "cf.loadchunk", CmsInitbydim = "cms.initbydim",
        CmsInitbyprob = "cms.initbyprob", CmsIncrby = "cms.incrby", CmsMerge = "cms.merge",
        TopkReserve = "topk.reserve", TopkAdd = "topk.add", TopkIncrby = "topk.incrby",
        TdigestCreate = "tdigest.create", TdigestReset = "tdigest.reset",
        TdigestAdd = "tdigest.add", TdigestMerge = "tdigest.merge",
    }
    // Nor for these side effects of commands.
    NONE, ALL => { Mkstream = "xgroup-create", TsDelDest = "ts.del" }
    NONE, CAPTURES => { BitfieldGrowth = "setbit", TsLinkRenamed = "ts.alter" }
    NONE, INVALIDATES | WAKES => { TsLinkChanged = "", Populate = "" }
    // Pending entries, positions of groups and producers are not part of the value.
    NONE, NOTHING => { StreamMetadata = "" }
    NONE, WAKES => { Xnack = "" }
    // A feed does not report the changes of its own stream.
    STREAM, INVALIDATES | WAKES => { FeedAppend = "xadd", FeedTrim = "xtrim" }
    // These are only notifications.
    KEY_MISS, NOTHING => { Keymiss = "keymiss" }
    NEW, NOTHING => { New = "new" }
    OVERWRITTEN, NOTHING => { Overwritten = "overwritten" }
    TYPE_CHANGED, NOTHING => { TypeChanged = "type_changed" }
}

impl KeyEvent {
    /// Returns the names that a change feed can select.
    pub(crate) fn captured_names() -> impl Iterator<Item = &'static str> {
        ROWS.iter().filter(|row| row.0.is_captured()).map(|row| row.0.name())
    }

    /// Returns the name in notifications and change feeds. It is empty if neither has the event.
    #[inline]
    pub const fn name(self) -> &'static str {
        NAMES[self as usize]
    }

    #[inline]
    pub const fn class(self) -> NotifyClass {
        ROWS[self as usize].1
    }

    /// Returns `true` if change feeds get a record.
    #[inline]
    pub const fn is_captured(self) -> bool {
        ROWS[self as usize].2 & CAPTURES != 0
    }

    /// Returns `true` if `WATCH`, client-side caches and indexes see a change of the key.
    #[inline]
    pub const fn invalidates(self) -> bool {
        ROWS[self as usize].2 & INVALIDATES != 0
    }

    /// Returns `true` if clients that are blocked on the key are retried.
    #[inline]
    pub const fn wakes(self) -> bool {
        ROWS[self as usize].2 & WAKES != 0
    }
}

/// The class of a keyspace event. Each class is one letter of `notify-keyspace-events`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotifyClass(pub u32);

impl NotifyClass {
    /// For a change without an event. No configuration enables it.
    pub const NONE: Self = Self(0);
    /// `K`: publish to `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: Self = Self(1 << 0);
    /// `E`: publish to `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: Self = Self(1 << 1);
    pub const GENERIC: Self = Self(1 << 2);
    pub const STRING: Self = Self(1 << 3);
    pub const LIST: Self = Self(1 << 4);
    pub const SET: Self = Self(1 << 5);
    pub const HASH: Self = Self(1 << 6);
    pub const ZSET: Self = Self(1 << 7);
    pub const EXPIRED: Self = Self(1 << 8);
    pub const EVICTED: Self = Self(1 << 9);
    pub const STREAM: Self = Self(1 << 10);
    pub const KEY_MISS: Self = Self(1 << 11);
    pub const MODULE: Self = Self(1 << 13);
    pub const NEW: Self = Self(1 << 14);
    pub const ARRAY: Self = Self(1 << 24);
    /// `o`: a command has replaced a whole value.
    pub const OVERWRITTEN: Self = Self(1 << 25);
    /// `c`: the new value has another type.
    pub const TYPE_CHANGED: Self = Self(1 << 26);
    /// `S`: publish subkeys to `__subkeyspace@<db>__:<key>`.
    pub const SUBKEYSPACE: Self = Self(1 << 27);
    /// `T`: publish subkeys to `__subkeyevent@<db>__:<event>`.
    pub const SUBKEYEVENT: Self = Self(1 << 28);
    /// `I`: publish to `__subkeyspaceitem@<db>__:<key>\n<subkey>` for each subkey.
    pub const SUBKEYSPACE_ITEM: Self = Self(1 << 29);
    /// `V`: publish subkeys to `__subkeyspaceevent@<db>__:<event>|<key>`.
    pub const SUBKEYSPACE_EVENT: Self = Self(1 << 30);
    pub const ANY_SUBKEY_CHANNEL: Self = Self(0xF << 27);
}
