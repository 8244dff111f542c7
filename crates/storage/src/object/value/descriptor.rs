//! Type descriptors, and the list of extension types that the RDB decoder consults.

use std::sync::OnceLock;

use tsubame_config::NotifyClass;

use super::extension::{CorruptValue, Extension, ItemReader};

/// A module type ID is a name of nine 6-bit characters, followed by a 10-bit encoding version.
const NAME_LEN: usize = 9;
const VERSION_BITS: u32 = 10;
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The number that identifies every module type in a digest.
const MODULE_DIGEST_TAG: u32 = 5;

static EXTENSION_TYPES: OnceLock<Box<[&'static TypeDescriptor]>> = OnceLock::new();

/// Decodes a value that was saved with the given encoding version, which is at most the current
/// one. The input is untrusted: the function must check every invariant of the type.
pub type LoadFn = fn(&mut dyn ItemReader, u16) -> Result<Box<dyn Extension>, CorruptValue>;

/// The properties of a value type. Descriptors are compared by address, so each is a `static`.
#[derive(Debug)]
pub struct TypeDescriptor {
    /// The name that `TYPE` reports.
    pub name: &'static str,
    /// The class of the keyspace events that the commands of the type emit.
    pub event_class: NotifyClass,
    /// The number that identifies the type in a digest, as in Redis and Valkey.
    pub(super) digest_tag: u32,
    /// Whether values can have [labels](Extension::labels), which the keyspace then indexes.
    pub(crate) has_labels: bool,
    /// See [`TypeDescriptor::with_nodes`].
    pub(crate) has_nodes: bool,
    /// See [`TypeDescriptor::with_text`].
    pub(crate) has_text: bool,
    /// The form in RDB and the decoder of an extension type.
    extension: Option<(RdbForm, LoadFn)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RdbForm {
    /// The format of Redis modules, with this module type ID.
    Module(u64),
    /// The RDB type of Redis arrays. Its items have no tags.
    Array,
}

impl TypeDescriptor {
    pub(super) const fn built_in(
        name: &'static str,
        event_class: NotifyClass,
        digest_tag: u32,
    ) -> Self {
        Self {
            name,
            event_class,
            digest_tag,
            has_labels: false,
            has_nodes: false,
            has_text: false,
            extension: None,
        }
    }

    /// Describes an extension type whose values are saved with encoding `version`.
    ///
    /// # Panics
    /// Unless `name` has nine characters of `A-Za-z0-9-_` and `version` is below 1024. In a
    /// `static`, this is a compile error.
    pub const fn extension(
        name: &'static str,
        version: u16,
        event_class: NotifyClass,
        load: LoadFn,
    ) -> Self {
        let extension = Some((RdbForm::Module(module_id(name, version)), load));
        Self {
            name,
            event_class,
            digest_tag: MODULE_DIGEST_TAG,
            has_labels: false,
            has_nodes: false,
            has_text: false,
            extension,
        }
    }

    /// Describes the array type of Redis 8.8, an extension type with its own RDB type code.
    pub const fn array(event_class: NotifyClass, load: LoadFn) -> Self {
        let (name, extension) = ("array", Some((RdbForm::Array, load)));
        Self {
            name,
            event_class,
            digest_tag: MODULE_DIGEST_TAG,
            has_labels: false,
            has_nodes: false,
            has_text: false,
            extension,
        }
    }

    /// Makes the keyspace index the [labels](Extension::labels) of the type's values.
    pub const fn with_labels(mut self) -> Self {
        self.has_labels = true;
        self
    }

    /// Declares that values have [nodes](Extension::tiered_nodes), and can be larger than memory.
    /// The decoder must call [`ItemReader::offer_nodes`], and allocate for no declared size.
    pub const fn with_nodes(mut self) -> Self {
        self.has_nodes = true;
        self
    }

    /// Declares that change feeds report values as their [text](Extension::to_text).
    pub const fn with_text(mut self) -> Self {
        self.has_text = true;
        self
    }

    pub fn is_extension(&self) -> bool {
        self.extension.is_some()
    }

    /// Returns the ID that precedes a value in RDB, if it has the format of Redis modules.
    pub fn module_id(&self) -> Option<u64> {
        if let Some((RdbForm::Module(id), _)) = self.extension { Some(id) } else { None }
    }
}

impl PartialEq for TypeDescriptor {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for TypeDescriptor {}

/// Sets the extension types of this process. Must be called once, before any data is decoded.
pub fn register_extension_types(types: Box<[&'static TypeDescriptor]>) {
    assert!(EXTENSION_TYPES.set(types).is_ok(), "types are registered only once, at startup");
}

/// Returns the registered extension types.
pub fn extension_types() -> &'static [&'static TypeDescriptor] {
    EXTENSION_TYPES.get().map_or(&[], |types| types)
}

/// Returns the registered type that can decode a value with this module type ID, its decoder, and
/// the encoding version of the value. A version newer than the type's own cannot be decoded.
pub(crate) fn find_module_type(id: u64) -> Option<(&'static TypeDescriptor, LoadFn, u16)> {
    extension_types().iter().find_map(|descriptor| {
        let (own_id, (_, load)) = (descriptor.module_id()?, descriptor.extension?);
        let is_match = id >> VERSION_BITS == own_id >> VERSION_BITS && id <= own_id;
        is_match.then_some((*descriptor, load, module_version(id)))
    })
}

/// Returns the decoder of the array type, if that is registered.
pub(crate) fn find_array_type() -> Option<LoadFn> {
    let mut forms = extension_types().iter().filter_map(|descriptor| descriptor.extension);
    forms.find(|(form, _)| *form == RdbForm::Array).map(|(_, load)| load)
}

/// Returns the name in a module type ID.
pub(crate) fn module_name(id: u64) -> String {
    (0..NAME_LEN).map(|at| char::from(LETTERS[(id >> (58 - 6 * at) & 0x3F) as usize])).collect()
}

/// Returns the encoding version in a module type ID.
pub(crate) fn module_version(id: u64) -> u16 {
    (id % (1 << VERSION_BITS)) as u16
}

const fn module_id(name: &str, version: u16) -> u64 {
    assert!(name.len() == NAME_LEN, "the name of an extension type has nine characters");
    assert!(version < 1 << VERSION_BITS, "an encoding version is below 1024");
    let (mut id, mut at) = (0, 0);
    while at < NAME_LEN {
        let mut letter = 0;
        while LETTERS[letter] != name.as_bytes()[at] {
            letter += 1;
            assert!(letter < LETTERS.len(), "the name of an extension type uses only A-Za-z0-9-_");
        }
        id = id << 6 | letter as u64;
        at += 1;
    }
    id << VERSION_BITS | version as u64
}
