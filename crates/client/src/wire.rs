//! Serialises client-to-relay messages. We generate the subscription ids, so they need no escaping.

use zeolite_proto::Filter;

pub fn req(sub: &str, filters: &[Filter]) -> String {
    let filters: String = filters.iter().map(|filter| format!(",{filter}")).collect();
    format!(r#"["REQ","{sub}"{filters}]"#)
}

pub fn close(sub: &str) -> String {
    format!(r#"["CLOSE","{sub}"]"#)
}

pub fn auth(event: &str) -> String {
    format!(r#"["AUTH",{event}]"#)
}

pub fn neg_open(sub: &str, filter: &Filter, message: &[u8]) -> String {
    let hex = faster_hex::hex_string(message);
    format!(r#"["NEG-OPEN","{sub}",{filter},"{hex}"]"#)
}

pub fn neg_msg(sub: &str, message: &[u8]) -> String {
    format!(r#"["NEG-MSG","{sub}","{}"]"#, faster_hex::hex_string(message))
}

pub fn neg_close(sub: &str) -> String {
    format!(r#"["NEG-CLOSE","{sub}"]"#)
}

/// Decodes a NIP-77 hex payload, in upper or lower case.
pub fn unhex(hex: &str) -> Option<Vec<u8>> {
    let mut bytes = vec![0; hex.len() / 2];
    faster_hex::hex_decode(hex.as_bytes(), &mut bytes).ok()?;
    Some(bytes)
}
