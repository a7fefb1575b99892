//! Targets for the decoders of access control.

use bytes::{Bytes, BytesMut};
use raftmq_access::{
    Actions, AddressPattern, Directory, PlainPermission, ResourcePattern, decode_text, read_acl_file,
};
use raftmq_remoting::body::{AclInfo, UserInfo};
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::{Command, RawFrame, Serialization, fastjson, frame, signature};

pub(crate) fn fuzz_acl_file(data: &[u8]) {
    let (acl, reports) = read_acl_file(&decode_text(data));
    assert_eq!(acl.is_none(), reports.iter().any(|report| report.is_error));
    assert!(reports.iter().all(|report| !report.text.contains(char::is_control)), "{reports:?}");
}

/// Gives the input to the parsers of addresses, resources, actions, bodies and a name server's copy of the users.
pub(crate) fn fuzz_acl_values(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    for pattern in AddressPattern::parse_list(&text).unwrap_or_default() {
        assert_eq!(AddressPattern::parse(&pattern.to_string()), Ok(pattern));
    }
    if let Ok(pattern) = ResourcePattern::parse(&text) {
        assert!(ResourcePattern::parse(&pattern.to_string()).is_ok());
    }
    let _ = (Actions::parse(text.split(',')), PlainPermission::parse_named(&text));
    let _ =
        (fastjson::parse::<UserInfo>(data), fastjson::parse::<AclInfo>(data), Directory::from_bytes(data));
}

/// No header has a valid signature for an unknown secret, and a signed one keeps it when it is forwarded.
pub(crate) fn fuzz_signature(data: &[u8]) {
    let header = RawFrame {
        serialization: Serialization::Json,
        header: Bytes::copy_from_slice(data),
        body: Bytes::new(),
    };
    let Ok(mut request) = Command::decode(header) else { return };
    assert!(!signature::is_signed_with(&request, b"unknown"));
    signature::describe(&request);
    signature::sign(&mut request, "user", b"secret");
    let mut encoded = BytesMut::new();
    if encode_command(&request, &mut encoded).is_ok()
        && let Ok(Some(frame)) = frame::decode(&mut encoded, usize::MAX)
        && let Ok(forwarded) = Command::decode(frame)
    {
        assert_eq!(
            signature::is_signed_with(&forwarded, b"secret"),
            signature::is_signed_with(&request, b"secret")
        );
    }
}
