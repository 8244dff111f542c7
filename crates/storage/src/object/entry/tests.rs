use proptest::prelude::*;

use super::*;

fn text(entry: &Entry) -> Vec<u8> {
    match entry.value() {
        ValueRef::Bytes(bytes) => bytes.to_vec(),
        ValueRef::Int(int) => int.to_string().into_bytes(),
        ValueRef::Obj(_) => panic!("a string was expected"),
    }
}

#[test]
fn typical_entry_takes_56_bytes() {
    assert!(Entry::string(&[b'k'; 16], &[b'v'; 32], None).size() <= 56);
    assert!(Entry::string(&[b'k'; 16], &[b'v'; 32], Some(1)).size() <= 64);
    assert!(Entry::string(&[b'k'; 16], b"123456789", None).size() <= 32);
}

#[test]
fn long_string_is_embedded_unless_that_needs_a_larger_size_class() {
    let is_embedded = |len| Entry::string(&[b'k'; 16], &vec![b'v'; len], None).obj().is_none();
    assert_eq!([340, 900, 1024, 3000, 5000].map(is_embedded), [true, true, false, true, false]);
}

#[derive(Debug, Clone)]
enum Op {
    Set(Vec<u8>),
    Text(Vec<u8>),
    Int(i64),
    SetExpiry(Option<u64>),
    Append(Vec<u8>),
    SetByte(usize, u8),
    Truncate(usize),
    Rename(Vec<u8>),
    Access(u32),
}

fn op() -> impl Strategy<Value = Op> {
    let bytes = || proptest::collection::vec(any::<u8>(), 0..300);
    prop_oneof![
        bytes().prop_map(Op::Set),
        bytes().prop_map(Op::Text),
        any::<i64>().prop_map(Op::Int),
        (-200i64..200).prop_map(Op::Int),
        proptest::option::of(any::<u64>()).prop_map(Op::SetExpiry),
        bytes().prop_map(Op::Append),
        (0usize..300, any::<u8>()).prop_map(|(at, byte)| Op::SetByte(at, byte)),
        (0usize..300).prop_map(Op::Truncate),
        bytes().prop_map(Op::Rename),
        (0u32..1 << 24).prop_map(Op::Access),
    ]
}

proptest! {
    /// After any sequence of operations, an entry matches a model made of plain variables.
    #[test]
    fn entry_matches_a_reference_model(ops in proptest::collection::vec(op(), 0..30)) {
        let (mut key, mut value) = (b"key".to_vec(), b"value".to_vec());
        let (mut expiry, mut access) = (None, 0);
        let mut entry = Entry::string(&key, &value, None);
        for op in ops {
            match op {
                Op::Set(bytes) => { entry.set_string(&bytes); value = bytes; }
                Op::Text(bytes) => { entry.set_text(&bytes); value = bytes; }
                Op::Int(int) => { entry.set_int(int); value = int.to_string().into_bytes(); }
                Op::SetExpiry(at) => { entry.set_expiry(at); expiry = at; }
                Op::Append(bytes) => {
                    entry.write_at(value.len(), &bytes);
                    value.extend_from_slice(&bytes);
                }
                Op::SetByte(at, byte) => {
                    entry.modify_bytes(std::iter::once(0..at + 1), |bytes| bytes[at] = byte);
                    value.resize(value.len().max(at + 1), 0);
                    value[at] = byte;
                }
                Op::Truncate(len) => {
                    entry.modify_buffer(|bytes| bytes.truncate(len));
                    value.truncate(len);
                }
                Op::Rename(bytes) => { entry = entry.renamed(&bytes); key = bytes; }
                Op::Access(bits) => { entry.set_access(bits); access = bits; }
            }
            prop_assert_eq!(entry.key_bytes(), &key[..]);
            prop_assert_eq!(text(&entry), value.clone());
            prop_assert_eq!(entry.expires_at_ms(), expiry);
            prop_assert_eq!(entry.access(), access);
        }
        let copy = entry.duplicate(b"other", None);
        prop_assert_eq!(text(&copy), value);
        prop_assert_eq!(copy.expires_at_ms(), None);
    }
}
