//! Fuzzes the decoders of backup manifests and segments. They must not panic, and an accepted
//! object must round-trip.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use tsubame_fuzz::SlotSet;
use tsubame_fuzz::backup_format::{
    BackupManifest, TimelineManifest, decode_manifest, decode_segment, encode_manifest,
    encode_segment, format_time,
};
use tsubame_storage::rdb::Checksum;

/// The ID of the manifests in the seed corpus.
const ID: &str = "id";

fuzz_target!(|contents: &[u8]| {
    decode(Bytes::copy_from_slice(contents));
    // The fuzzer would never find the checksum by itself.
    let trailer = format!("\ncrc64:{:016x}\n", Checksum::compute(contents));
    decode([contents, trailer.as_bytes()].concat().into());
});

fn decode(object: Bytes) {
    if let Ok((header, log)) = decode_segment(object.clone()) {
        assert_eq!(decode_segment(encode_segment(&header, &[&log])), Ok((header, log)));
    }
    if let Ok(backup) = decode_manifest::<BackupManifest>(object.clone(), ID) {
        format_time(backup.time_ms());
        let _: SlotSet = backup.shards.iter().flat_map(|shard| shard.slots.iter()).collect();
        let written = encode_manifest(&backup);
        let again: BackupManifest = decode_manifest(written.clone(), ID).expect("a valid manifest");
        assert_eq!(encode_manifest(&again), written);
    }
    if let Ok(timeline) = decode_manifest::<TimelineManifest>(object, ID) {
        format_time(timeline.time_ms);
        let _: SlotSet = timeline.ownership.iter().flat_map(|it| it.slots.iter()).collect();
        let written = encode_manifest(&timeline);
        let again: TimelineManifest =
            decode_manifest(written.clone(), ID).expect("a valid manifest");
        assert_eq!(encode_manifest(&again), written);
    }
}
