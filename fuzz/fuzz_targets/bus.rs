//! Fuzzes the cluster bus decoder. It must not panic and must reject invalid lengths before
//! buffering. An accepted message must round-trip and must not grow when it is encoded.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_fuzz::message::{Body, LIGHT_HEADER_LEN, Message, frame_len};

fn check(packet: &[u8]) {
    let Some(start) = packet.first_chunk::<LIGHT_HEADER_LEN>() else {
        assert!(Message::decode(packet).is_err(), "shorter than any header");
        return;
    };
    let decoded = Message::decode(packet);
    match frame_len(start) {
        Ok(len) => assert!(decoded.is_err() || len == packet.len(), "bytes outside of the frame"),
        Err(_) => assert!(decoded.is_err(), "a frame with an invalid length was decoded"),
    }
    let Ok(message) = decoded else { return };
    let encoded = message.encode();
    // Encoding can shrink a message: extensions may have excess padding, gossip with an invalid ID
    // is dropped, and only the header of an unknown message is kept.
    assert!(encoded.len() <= packet.len(), "the encoded message is longer than the input");
    let kept =
        !matches!(message.body, Body::Heartbeat { invalid_gossip: 1.., .. } | Body::Unknown(_));
    let again = Message::decode(&encoded).expect("an encoded message should decode");
    assert!(!kept || again == message, "the message did not round-trip");
    // Any other length is rejected.
    assert!(
        Message::decode(&packet[..packet.len() - 1]).is_err(),
        "a truncated message was accepted"
    );
    assert!(
        Message::decode(&[packet, &[0]].concat()).is_err(),
        "a message with a trailing byte was accepted"
    );
}

fuzz_target!(|input: &[u8]| {
    check(input);
    // Almost every input has an invalid signature or length. Fix both to reach more of the decoder.
    let mut packet = input.to_vec();
    if packet.len() >= 8 {
        let length = (packet.len() as u32).to_be_bytes();
        packet[..4].copy_from_slice(b"RCmb");
        packet[4..8].copy_from_slice(&length);
        check(&packet);
    }
});
