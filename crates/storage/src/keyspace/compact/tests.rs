use proptest::collection::vec;
use proptest::prelude::*;
use tsubame_types::Limits;
use tsubame_types::hash::{Hash, Ttl};
use tsubame_types::listpack::{Listpack, Positions, Value};
use tsubame_types::set::Set;

use super::*;
use crate::keyspace::{FromConfig, Obj, ValueRef};
use crate::object::{Audit, CompressionStats, Dictionary, RestoredDictionaries, Template};
use crate::rdb::{self, Encoder, Format};

fn payload(entry: &Entry) -> Vec<u8> {
    let encoder = Encoder { format: Format::Redis14, compress: false };
    rdb::dump(&encoder, entry.expanded().value()).expect("the format has every type")
}

fn hash_entry(key: &str, names: &[&str]) -> Entry {
    let (mut hash, limits) = (Hash::new(), Limits::from_config(&Config::default()).hash);
    names.iter().for_each(|name| _ = hash.set(name.as_bytes(), b"v", Ttl::Clear, &limits, 0));
    Entry::object(key.as_bytes(), Obj::Hash(hash), None)
}

fn record(kind: usize, n: usize) -> Vec<u8> {
    match kind {
        0 => format!(
            r#"{{"id":{n},"name":"customer {}","address":{{"street":"Station Road","number":{}}},"newsletter":false,"language":"en-GB","currency":"GBP"}}"#,
            n * 7919 % 1000,
            n % 97
        ),
        _ => format!(
            "<order ref='{n}'><shipping method='express' insured='yes'/><warehouse>{}</warehouse><payment>bank transfer</payment><status>awaiting dispatch</status></order>",
            n % 13
        ),
    }
    .into_bytes()
}

/// Compresses records of one kind until the next training has ended.
fn train(compaction: &Compaction, kind: usize) {
    let trainings = compaction.dictionaries.trainings();
    for n in 0usize.. {
        let mut compressor = compaction.compressor(Urgency::Low);
        if compaction.dictionaries.trainings() != trainings {
            return;
        } else if compressor.is_waiting() {
            std::thread::yield_now();
        } else {
            Entry::text(&n.to_le_bytes(), &record(kind, n), None).compress(&mut compressor);
        }
    }
}

fn compressed(compaction: &Compaction, text: &[u8]) -> Entry {
    let mut entry = Entry::text(b"k", text, Some(7));
    compaction.compact(&mut entry, &mut compaction.compressor(Urgency::Low));
    entry
}

fn forced() -> Compaction {
    let dictionaries = Dictionaries::new(true);
    Compaction { is_forced: true, dictionaries, ..Compaction::new(Arc::default()) }
}

proptest! {
    #[test]
    fn hashes_keep_their_fields_and_expiry_times(
        fields in vec((0..20u8, prop_oneof![8 => 0..140usize, 1 => 2000..9000usize], proptest::option::weighted(0.2, 1..4u64)), 1..9),
        is_uniform: bool,
    ) {
        static COMPACTION: std::sync::LazyLock<Compaction> = std::sync::LazyLock::new(|| {
            let compaction = forced();
            train(&compaction, 0);
            compaction
        });
        let (mut hash, limits) = (Hash::new(), Limits::from_config(&Config::default()).hash);
        let name = |n: u8| format!("{}{n}", if n < 3 { "" } else { "field:" }).into_bytes();
        for (n, len, expiry) in &fields {
            let ttl = if is_uniform { fields[0].2 } else { *expiry }.map_or(Ttl::Clear, |it| Ttl::At(it << 46));
            hash.set(&name(*n), &record(1, *len).repeat(70)[..*len], ttl, &limits, 0);
        }
        let contents = |hash: &Hash| {
            let mut all = Vec::from_iter(hash.iter_all().map(|it| (it.0.to_vec(), it.1.to_vec(), it.2)));
            all.sort();
            (hash.encoding(), hash.volatile_len(), all)
        };
        // The later ones have a template.
        for key in 0..5 {
            let mut entry = Entry::object(&[key], Obj::Hash(hash.clone()), None);
            let pending_bytes = entry.pending_bytes();
            COMPACTION.compact(&mut entry, &mut COMPACTION.compressor(Urgency::Low));
            let mut entry = entry.renamed(b"other");
            prop_assert_eq!(entry.pending_bytes(), 0);
            prop_assert_eq!(entry.min_field_expiry_ms(), hash.iter_all().filter_map(|it| it.2).min());
            let view = KeyRef::from(&entry).hash().expect("it is a hash");
            for name in (0..20).map(name) {
                let values = [view.get(&name, 2 << 46), hash.get(&name, 2 << 46)];
                prop_assert_eq!(values[0].map(|it| it.to_vec()), values[1].map(|it| it.to_vec()));
            }
            prop_assume!(entry.is_compact());
            entry.expand();
            let Some(Obj::Hash(expanded)) = entry.obj() else { panic!("it is a hash") };
            prop_assert_eq!((contents(expanded), entry.pending_bytes()), (contents(&hash), pending_bytes));
        }
    }

    #[test]
    fn collections_keep_their_bytes(
        elements in vec([vec(0..=u8::MAX, 0..20), vec(b'0'..=b'9', 1..12)], 1..12),
        kind in 0..4,
        key in vec(any::<u8>(), 0..300),
    ) {
        let pack: Listpack = elements.iter().flatten().collect();
        let obj = match kind {
            0 => Obj::List(tsubame_types::list::List::from_listpack(pack)),
            1 => Obj::Set(Set::Listpack(pack)),
            2 => Obj::Zset(tsubame_types::zset::Zset::from_listpack(pack)),
            _ => Obj::Hash(Hash::Listpack(pack)),
        };
        let mut entry = Entry::object(b"key", obj, None);
        let (before, kind) = (payload(&entry), entry.kind());
        prop_assert!(entry.compact_collection(Occasion::Forced));
        entry.set_expiry(Some(9));
        let mut entry = entry.renamed(&key);
        prop_assert_eq!((payload(&entry), entry.kind()), (before.clone(), kind));
        entry.expand();
        prop_assert_eq!((payload(&entry), entry.expires_at_ms()), (before, Some(9)));
    }
}

#[test]
fn names_are_shared_from_the_fourth_hash_and_freed_with_the_last() {
    let names = ["the first name of this test", "the second name of this test"];
    let compact = |key: usize| {
        let mut entry = hash_entry(&key.to_string(), &names);
        assert!(entry.compact_collection(Occasion::Idle));
        entry
    };
    // One key does not count twice. Other tests can make the filter lose sightings.
    assert!((0..10).all(|_| compact(0).size() > 50));
    assert!(compact(1).size() > 50);
    let shared = (2..100).map(compact).find(|entry| entry.size() < 25).expect("names are shared");
    let copy = shared.duplicate(b"copy", None);
    drop(shared);
    assert_eq!(payload(&copy), payload(&hash_entry("", &names)));

    let stripped = names.iter().collect::<Listpack>().strip(Positions::All);
    let template = Arc::downgrade(&Template::find(&stripped, b"").expect("it is in use"));
    let uncached_count = || {
        drop(Template::all());
        template.strong_count()
    };
    // Each thread takes references in batches, and gives the spare ones back.
    let many: Vec<Entry> = (100..300).map(compact).collect();
    assert_eq!(uncached_count(), 201);
    drop(many);
    assert_eq!(uncached_count(), 1);
    drop(copy);
    assert_eq!(uncached_count(), 0);
}

#[test]
fn hashes_of_many_templates_find_them_in_any_order() {
    let compact = |n: usize| {
        let mut entry = hash_entry(&n.to_string(), &[&format!("a field of tenant {}", n % 5000)]);
        entry.compact_collection(Occasion::Idle);
        entry
    };
    let entries = Vec::from_iter((0..25_000).map(compact));
    let unshared = entries[15_000..].iter().filter(|entry| entry.size() > 25).count();
    assert!(unshared < 20, "{unshared}");
}

#[test]
fn new_hashes_get_a_template_again_after_many_unique_ones() {
    let create = |key: usize, name: &str| {
        let mut entry = hash_entry(&key.to_string(), &[name, "a second name"]);
        entry.compact_collection(Occasion::Created).then_some(entry)
    };
    let create_unique = |key| assert!(create(key, &format!("unique name {key}")).is_none());
    (0..301).for_each(create_unique);
    let create_both = |key| {
        create_unique(key);
        create(key, "a name that only this test shares")
    };
    let _first = (1000..3000).find_map(create_both).expect("names are shared");
    assert!((3000..3100).all(|key| create_both(key).is_some()));
}

#[test]
fn compressed_strings_can_be_read_copied_and_changed() {
    let compaction = forced();
    train(&compaction, 0);
    for len in [1, 100, 254, 255, 256, 4096, 4097, 60_000] {
        let text: Vec<u8> = (0..).flat_map(|n| record(0, n)).take(len).collect();
        let mut entry = compressed(&compaction, &text);
        let copy = entry.duplicate(b"other", None);
        assert!(entry.is_compact() && copy.is_compact());
        assert_eq!(compaction.dictionaries.stats().strings, 2);
        entry.write_at(len, b"!");
        assert!(matches!(entry.value(), ValueRef::Bytes(it) if it == [&text[..], b"!"].concat()));
        assert!(matches!(copy.expanded().value(), ValueRef::Bytes(it) if it == text));
        assert_eq!(entry.expires_at_ms(), Some(7));
    }
    assert_eq!(compaction.dictionaries.stats().saved_bytes, 0);
}

#[test]
fn dictionary_follows_the_data_and_is_freed_with_its_last_value() {
    let compaction = forced();
    train(&compaction, 0);
    let mut old = compressed(&compaction, &record(0, 1));
    let size_before = compressed(&compaction, &record(1, 1)).size();
    train(&compaction, 1);
    let size_after = compressed(&compaction, &record(1, 1)).size();
    assert!(2 * size_after < size_before, "{size_after} of {size_before}");
    assert_eq!(compaction.dictionaries.stats().dictionaries, 2);
    // With this many values, the dictionary costs less than their growth would.
    let copies = Vec::from_iter((0..4000).map(|_| old.duplicate(b"k", None)));
    assert!(!old.recompress(&mut compaction.compressor(Urgency::Low)));
    drop(copies);
    assert!(
        old.has_obsolete_dictionary() && old.recompress(&mut compaction.compressor(Urgency::Low))
    );
    assert_eq!(compaction.dictionaries.stats().dictionaries, 1);
    compaction.dictionaries.clear();
    assert_eq!(payload(&old), payload(&Entry::text(b"", &record(0, 1), None)));
    drop(old);
    assert_eq!(compaction.dictionaries.stats(), CompressionStats::default());
}

fn has_text(entry: &Entry, text: &str) -> bool {
    let dictionary = entry.parts().dictionary.expect("the value is compressed").get();
    memchr::memmem::find(dictionary.prepared.content(), text.as_bytes()).is_some()
}

/// Audits the dictionaries with these as the only values, and moves them as a sweep would.
fn audit_and_move(compaction: &Compaction, entries: &mut [Entry]) {
    let mut audit = compaction.dictionaries.start_audit(|| 0).expect("the first one is due");
    entries.iter().for_each(|entry| _ = audit.observe(entry));
    compaction.dictionaries.finish_audit(Some(audit), 0);
    for entry in entries {
        let before = payload(entry);
        assert!(entry.has_obsolete_dictionary());
        assert!(entry.recompress(&mut compaction.compressor(Urgency::Low)));
        assert_eq!(payload(entry), before);
    }
    assert_eq!(compaction.dictionaries.stats().dictionaries, 1);
}

#[test]
fn dictionary_is_retired_when_some_of_its_text_is_in_no_value() {
    let compaction = forced();
    let text = |n: usize| record(n % 2, n);
    for n in 0..100usize {
        Entry::text(&n.to_le_bytes(), &text(n), None)
            .compress(&mut compaction.compressor(Urgency::Low));
    }
    compaction.dictionaries.train_now();
    while compaction.dictionaries.is_training() {
        std::thread::yield_now();
    }
    let mut kept = Vec::from_iter((0..50).map(|n| compressed(&compaction, &text(2 * n))));
    assert!(has_text(&kept[0], "bank transfer"));
    let size = kept[0].size();
    audit_and_move(&compaction, &mut kept);
    assert!(!has_text(&kept[0], "bank transfer") && has_text(&kept[0], "Station Road"));
    assert!(kept[0].size() <= size + 4);
}

#[test]
fn values_stay_small_when_their_common_text_changes_in_the_middle() {
    let compaction = forced();
    let text = |day: u8, n: usize| [record(0, 0), vec![day], record(1, 0), vec![n as u8]].concat();
    for n in 0..40usize {
        Entry::text(&n.to_le_bytes(), &text(1, n), None)
            .compress(&mut compaction.compressor(Urgency::Low));
    }
    compaction.dictionaries.train_now();
    while compaction.dictionaries.is_training() {
        std::thread::yield_now();
    }
    let mut kept = Vec::from_iter((0..50).map(|n| compressed(&compaction, &text(2, n))));
    let size = kept[0].size();
    audit_and_move(&compaction, &mut kept);
    assert!(kept[0].size() <= size + 4, "{} of {size}", kept[0].size());
}

#[test]
fn dictionary_of_an_earlier_version_is_replaced() {
    let texts = Vec::from_iter((0..400).map(|n| record(n % 2, n)));
    let old = Dictionary::new(zstd::dict::from_samples(&texts, 4096).unwrap()).unwrap();
    let compaction = forced();
    compaction.dictionaries.adopt(&RestoredDictionaries::new(&[old], 0));
    let mut kept = Vec::from_iter((0..50).map(|n| compressed(&compaction, &record(0, n))));
    assert!(has_text(&kept[0], "bank transfer"));
    audit_and_move(&compaction, &mut kept);
    assert!(!has_text(&kept[0], "bank transfer") && has_text(&kept[0], "Station Road"));
}

#[test]
fn audit_omits_the_template_of_a_hash_that_waits_to_be_freed() {
    let [kept, deleted] = ["a name of a live hash", "a name of a deleted hash"].map(|name| {
        let compact = |key: usize| {
            let mut entry = hash_entry(&key.to_string(), &[name]);
            entry.compact_collection(Occasion::Created).then_some(entry)
        };
        (0..5000).find_map(compact).expect("names are shared")
    });
    let mut audit = Audit::new(Vec::new(), Template::all(), 0);
    audit.observe(&kept);
    let (_, templates) = audit.into_used();
    assert!(deleted.parts().template.is_some());
    assert!(matches!(&templates[..], [it] if it.names().ends_with(b"live hash")));
}

#[test]
fn random_bytes_are_neither_sampled_nor_compressed() {
    let compaction = Compaction::new(Arc::default());
    let mut compressor = compaction.compressor(Urgency::High);
    let noise: Vec<u8> =
        (0..1000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let mut entry = Entry::text(b"k", &noise, None);
    assert_eq!((entry.compress(&mut compressor), entry.pending_bytes()), (Attempt::Rejected, 0));
    entry.set_text(&record(0, 0));
    for attempt in [Attempt::Sampled, Attempt::Deferred] {
        assert_eq!(entry.compress(&mut compressor), attempt);
        assert_eq!(entry.pending_bytes(), record(0, 0).len());
    }
}

#[test]
fn increment_of_an_idle_hash_equals_that_of_an_expanded_one() {
    let limits = Limits::from_config(&Config::default()).hash;
    let new_hash = |n| hash_entry(&format!("idle:{n}"), &["first name", "last name"]);
    // The first hashes create the templates.
    let mut entries = Vec::from_iter((0..20).map(new_hash));
    let mut model = new_hash(0);
    let steps = [("hits", 1, 1), ("7", -9, -9), ("hits", 1 << 40, (1 << 40) + 1), ("7", 9, 0)];
    for (second, (name, increment, sum)) in (1..).zip(steps) {
        let (name, mut result) = (name.as_bytes(), None);
        let set = |entry: &mut Entry| {
            let hash = entry.hash_mut().expect("a hash");
            hash.set(name, i64::to_string(&sum).as_bytes(), Ttl::Keep, &limits, 0);
        };
        set(&mut model);
        for entry in &mut entries {
            entry.compact_collection(Occasion::Idle);
            result = entry.increment_compact_field((name, increment), &limits, second * 1000);
            if result.is_none() {
                set(entry);
            }
            assert_eq!(payload(entry), payload(&model));
        }
        assert_eq!(result, Some(sum));
    }
    // A hot hash, a text, an overflow and a long name need the general path.
    let (entry, long) = (&mut entries[19], "x".repeat(65));
    let declined = [("hits", 1), ("last name", 1), ("hits", i64::MAX), (&long, 1)];
    for (second, (name, increment)) in (4..).zip(declined) {
        let field = (name.as_bytes(), increment);
        assert_eq!(entry.increment_compact_field(field, &limits, second * 1000), None, "{name}");
        assert!(entry.is_compact() && payload(entry) == payload(&model));
    }
}

#[test]
fn short_field_is_read_without_decompressing_a_long_one() {
    let (compaction, page) = (forced(), record(0, 1).repeat(100));
    train(&compaction, 0);
    let (mut hash, limits) = (Hash::new(), Limits::from_config(&Config::default()).hash);
    hash.set(b"page", &page, Ttl::Clear, &limits, 0);
    hash.set(b"etag", b"abc", Ttl::Clear, &limits, 0);
    let mut entry = Entry::object(b"k", Obj::Hash(hash), None);
    compaction.compact(&mut entry, &mut compaction.compressor(Urgency::Low));
    assert!(entry.size() < page.len() / 2);
    let view = KeyRef::from(&entry).hash().expect("it is a hash");
    let Some(Value::Str(etag)) = view.get(b"etag", 0) else { panic!("expected a string") };
    let start = entry.key_bytes().as_ptr().addr();
    assert!(etag == b"abc" && (start..start + entry.size()).contains(&etag.as_ptr().addr()));
    assert_eq!(view.get(b"page", 0).map(|it| it.to_vec()), Some(page));
}
