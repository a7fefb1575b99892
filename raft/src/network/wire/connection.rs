//! Messages about a connection itself: hellos (which identify the sender), proofs that the sender knows the shared secret,
//! refusals, and the switch to a raw byte stream.

use bytes::{BufMut, BytesMut};

use super::fields::{HELLO_TEXT_MAX, put_boot_id, put_group, put_log_id, put_text, shorten_text};
use super::message::{Message, MessageKind, PROTOCOL_VERSION, WireError, put_message};
use crate::network::hello::Hello;
use crate::network::name_claim::NameClaim;
use crate::secret::{NONCE_BYTES, Nonce, PROOF_BYTES, Proof};
use crate::types::{entry_id, log_id};

/// The maximum size of a hello: five strings plus the fixed-size fields. Until a peer has authenticated, any longer message is
/// refused.
pub(crate) const HELLO_BYTES_MAX: usize = 5 * HELLO_TEXT_MAX + 512;

/// A hello, with the nonce that goes into the proofs of the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HelloMessage {
    pub(crate) hello: Hello,
    pub(crate) nonce: Nonce,
}

pub(crate) fn put_hello(out: &mut BytesMut, HelloMessage { hello, nonce }: &HelloMessage) {
    put_message(out, MessageKind::Hello, 0, |out| {
        out.put_u32_le(PROTOCOL_VERSION);
        out.put_slice(nonce);
        for text in [&hello.cluster, &hello.broker_name, &hello.raft, &hello.client, &hello.admin] {
            put_text(out, text);
        }
        out.put_u64_le(hello.segment_bytes);
        put_group(out, hello.group);
        out.put_u64_le(hello.id);
        put_boot_id(out, hello.boot);
        out.put_u64_le(hello.term);
        put_log_id(out, hello.last.map(log_id));
        out.put_u8(hello.max_feature_level);
        out.put_u8(hello.feature_level);
        if let Some(claim) = hello.claim {
            out.put_slice(&[claim.is_active, claim.has_leader, claim.is_sole_member].map(u8::from));
            out.put_i64_le(claim.last_message_ms);
            out.put_u64_le(claim.log_end);
        }
    });
}

pub(crate) fn read_hello(message: Message) -> Result<HelloMessage, WireError> {
    let mut reader = message.reader();
    let version = reader.u32("version")?;
    if version != PROTOCOL_VERSION {
        return Err(WireError::Version(version));
    }
    let nonce = reader.array::<NONCE_BYTES>("nonce")?;
    let cluster = reader.text("cluster")?;
    let broker_name = reader.text("broker name")?;
    let raft = reader.text("address")?;
    let client = reader.text("client address")?;
    let admin = reader.text("admin address")?;
    let segment_bytes = reader.u64("segment length")?;
    let group = reader.group()?;
    let (id, boot) = (reader.u64("id")?, reader.boot_id()?);
    let term = reader.term()?;
    let last = reader.log_id("last entry")?.map(|last| entry_id(&last));
    let (max_feature_level, feature_level) = (reader.u8("feature level")?, reader.u8("feature level")?);
    let claim = match group {
        Some(group) if !reader.is_at_end() => Some(NameClaim {
            group,
            is_active: reader.flag("claim")?,
            has_leader: reader.flag("claim")?,
            is_sole_member: reader.flag("claim")?,
            last_message_ms: reader.u64("claim")?.cast_signed(),
            log_end: reader.u64("claim")?,
        }),
        _ => None,
    };
    reader.expect_end()?;
    let hello = Hello {
        cluster,
        broker_name,
        segment_bytes,
        group,
        id,
        boot,
        term,
        last,
        raft,
        client,
        admin,
        max_feature_level,
        feature_level,
        claim,
    };
    Ok(HelloMessage { hello, nonce })
}

/// Appends the sender's proof that it knows the secret. `proof` is `None` if no secret is configured.
pub(crate) fn put_proof(out: &mut BytesMut, proof: Option<&Proof>) {
    put_message(out, MessageKind::Proof, 0, |out| {
        out.put_u8(u8::from(proof.is_some()));
        out.put_slice(proof.unwrap_or(&[0; PROOF_BYTES]));
    });
}

/// Reads the sender's proof that it knows the shared secret, or `None` if it has no secret.
pub(crate) fn read_proof(message: Message) -> Result<Option<Proof>, WireError> {
    let mut reader = message.reader();
    let (is_present, proof) = (reader.flag("proof")?, reader.array::<PROOF_BYTES>("proof")?);
    reader.expect_end()?;
    Ok(is_present.then_some(proof))
}

/// Appends a refusal of the request with this `id`.
pub(crate) fn put_refusal(out: &mut BytesMut, id: u64, reason: &str) {
    put_message(out, MessageKind::Refusal, id, |out| put_text(out, &shorten_text(reason)));
}

impl Message {
    /// Returns the reason in a refusal.
    pub(crate) fn refusal(self) -> String {
        self.reader().text("reason").unwrap_or_else(|e| e.to_string())
    }
}

/// Appends a request for a byte stream or its reply. Neither has any content.
pub(crate) fn put_open_stream(out: &mut BytesMut, kind: MessageKind, id: u64) {
    put_message(out, kind, id, |_| ());
}

pub(crate) fn read_open_stream_reply(message: Message) -> Result<(), WireError> {
    match message.kind {
        MessageKind::OpenStreamReply => message.reader().expect_end(),
        kind => Err(WireError::Bad { kind, what: "kind: a reply to the request for a stream was expected" }),
    }
}
