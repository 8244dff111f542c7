//! Fuzzes the cluster metadata. No change may cause a panic, a rejected change must have no effect,
//! and the result must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_fuzz::metadata::{Change, Metadata};

fuzz_target!(|json: &[u8]| {
    let Ok((mut metadata, changes)) = serde_json::from_slice::<(Metadata, Vec<Change>)>(json)
    else {
        return;
    };
    for change in changes {
        let before = metadata.clone();
        assert_eq!(metadata.apply(change), metadata != before);
    }
    let written = serde_json::to_vec(&metadata).expect("the metadata should serialize");
    assert_eq!(serde_json::from_slice::<Metadata>(&written).ok(), Some(metadata));
});
