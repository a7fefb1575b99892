//! The key that all nodes of a cluster share. Separate keys are derived from it to encrypt users' secrets, to authenticate nodes and
//! to sign the cookies of logins.

use std::fmt;
use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use raftmq_world::Credentials;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};

/// The access key with which nodes sign their own requests. No user's name can begin with its first character.
pub(crate) const NODE_ACCESS_KEY: &str = "@node";
const KEY_BYTES_ALLOWED: std::ops::RangeInclusive<usize> = 16..=1024;

pub struct AclKey {
    sealing: LessSafeKey,
    nonces: hmac::Key,
    cookies: hmac::Key,
    node_secret: String,
}

/// A user's secret, encrypted with ChaCha20-Poly1305 and bound to the user's name.
#[derive(Clone, Serialize, Deserialize)]
pub struct SealedSecret {
    /// The nonce, the encrypted secret and the tag.
    bytes: Vec<u8>,
    /// The secret, once this process has needed it. It is `None` if another key has sealed it.
    #[serde(skip)]
    opened: OnceLock<Option<String>>,
}

impl PartialEq for SealedSecret {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for SealedSecret {}

impl fmt::Debug for SealedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SealedSecret")
    }
}

impl fmt::Debug for AclKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AclKey")
    }
}

impl AclKey {
    /// Creates the key from the content of its file, without the white space around it.
    ///
    /// # Errors
    /// The content is too short or too long.
    pub fn new(content: &[u8]) -> Result<Self, String> {
        let content = content.trim_ascii();
        if !KEY_BYTES_ALLOWED.contains(&content.len()) {
            return Err(format!("it has {} bytes, but a key needs 16 to 1,024", content.len()));
        }
        let root = hmac::Key::new(hmac::HMAC_SHA256, content);
        let derive = |purpose: &str| hmac::sign(&root, purpose.as_bytes());
        let sealing = UnboundKey::new(&CHACHA20_POLY1305, derive("raftmq secrets").as_ref());
        Ok(Self {
            sealing: LessSafeKey::new(sealing.expect("SHA-256 gives the 32 bytes of a key")),
            nonces: hmac::Key::new(hmac::HMAC_SHA256, derive("raftmq nonces").as_ref()),
            cookies: hmac::Key::new(hmac::HMAC_SHA256, derive("raftmq cookies").as_ref()),
            node_secret: URL_SAFE_NO_PAD.encode(derive("raftmq nodes")),
        })
    }

    /// Returns the credentials with which nodes sign their requests. They have all rights.
    pub fn node_credentials(&self) -> Credentials {
        Credentials::new(NODE_ACCESS_KEY, &self.node_secret)
    }

    pub(crate) fn node_secret(&self) -> &str {
        &self.node_secret
    }

    /// Encrypts a secret. The nonce is derived from all inputs, so it repeats only if the result is the same too. That needs no
    /// secure random numbers, and keeps simulated runs repeatable.
    pub(crate) fn seal(&self, user: &str, secret: &str, salt: u64) -> SealedSecret {
        let input = [&salt.to_le_bytes()[..], user.as_bytes(), b"\0", secret.as_bytes()].concat();
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&hmac::sign(&self.nonces, &input).as_ref()[..NONCE_LEN]);
        let mut sealed = secret.as_bytes().to_vec();
        self.sealing
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(user), &mut sealed)
            .expect("a secret is far shorter than the cipher's limit");
        SealedSecret { bytes: [&nonce[..], &sealed].concat(), opened: OnceLock::new() }
    }

    /// Returns a user's secret, or `None` if another key has sealed it.
    pub(crate) fn open<'a>(&self, user: &str, sealed: &'a SealedSecret) -> Option<&'a str> {
        let open = || {
            let (nonce, encrypted) = sealed.bytes.split_first_chunk()?;
            let mut buffer = encrypted.to_vec();
            let opened = self.sealing.open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                Aad::from(user),
                &mut buffer,
            );
            if opened.is_err() {
                tracing::error!(
                    event = "acl-key-differs",
                    user,
                    "a user cannot log in here, because its secret was encrypted with another acl_key_file"
                );
            }
            String::from_utf8(opened.ok()?.to_vec()).ok()
        };
        sealed.opened.get_or_init(open).as_deref()
    }

    /// Signs the text of a cookie together with the user's secret, so that a new secret ends all logins.
    pub(crate) fn sign_cookie(&self, text: &str, secret: &SealedSecret) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.cookies, &[text.as_bytes(), b"\0", &secret.bytes].concat()))
    }

    /// Signs an answer to another node, which cannot tell otherwise that the sender has this key.
    pub fn sign_answer(&self, text: &str) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.cookies, &[b"\0answer\0", text.as_bytes()].concat()))
    }

    /// Compares two secrets in a time that does not depend on where they differ.
    pub fn are_equal(&self, a: &str, b: &str) -> bool {
        hmac::verify(&self.cookies, a.as_bytes(), hmac::sign(&self.cookies, b.as_bytes()).as_ref()).is_ok()
    }
}
