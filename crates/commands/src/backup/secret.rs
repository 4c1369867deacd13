//! Encrypts the files of a backup with AES-256-GCM. Each file has a key of its own, so a nonce only has to tell its two parts apart.

use std::path::Path;

use annulus_backup::{Cipher, Part, Salt};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::{failure::Failure, files};

const LEAST_BYTES: usize = 32;
/// It is part of the format.
const CONTEXT: &str = "annulus 2026-12 backup secret";

pub(super) struct Secret([u8; 32]);

impl Secret {
    /// The secret is the file without its line ends at the end. Editors and stores for secrets add and remove those.
    pub(super) fn read(path: &Path) -> Result<Secret, Failure> {
        let content = files::read_small(path)
            .map_err(|error| Failure::new(format!("cannot read the secret {}: {error}", path.display())))?;
        // Its writer may not have finished, so this is no wrong argument.
        if content.is_empty() {
            return Err(Failure::new(format!("the secret {} is empty", path.display())));
        }
        let end = content
            .iter()
            .rposition(|byte| !b"\r\n".contains(byte))
            .map_or(0, |last| last + 1);
        // Random bytes may end like a line.
        if content.len() < LEAST_BYTES || end < LEAST_BYTES - 2 {
            return Err(Failure::Usage(format!(
                "the secret {} has {end} bytes, and needs at least {LEAST_BYTES} random ones; for a new backup, `openssl rand -base64 32` makes one",
                path.display()
            )));
        }
        Ok(Secret(blake3::derive_key(CONTEXT, &content[..end])))
    }

    fn key(&self, salt: &Salt) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, blake3::keyed_hash(&self.0, salt).as_bytes());
        LessSafeKey::new(key.expect("a hash has the length of a key"))
    }
}

fn nonce(part: Part) -> Nonce {
    let number = match part {
        Part::Header => 0,
        Part::Body => 1,
    };
    Nonce::assume_unique_for_key([number; NONCE_LEN])
}

impl Cipher for Secret {
    fn seal(&self, salt: &Salt, part: Part, content: &mut Vec<u8>) {
        let sealed = self
            .key(salt)
            .seal_in_place_append_tag(nonce(part), Aad::empty(), content);
        sealed.expect("a file is far below the 64 GiB that GCM can encrypt");
    }

    fn open(&self, salt: &Salt, part: Part, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let length = self
            .key(salt)
            .open_in_place(nonce(part), Aad::empty(), &mut sealed)
            .ok()?
            .len();
        sealed.truncate(length);
        Some(sealed)
    }
}
