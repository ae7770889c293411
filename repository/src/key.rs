//! The key of a repository, and the file that holds it, locked with a password.
//!
//! Who gives no password gets [`crate::OPEN`]'s: the key lies beside the data then, and is protected as the
//! data is. restic opens it all the same.

use aes256ctr_poly1305aes::aead::AeadInPlace as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Nonce, Tag};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rand::Rng as _;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Error, Files, Id, Kind};

/// The random beginning of what is sealed, and the proof at its end.
const NONCE: usize = 16;
const TAG: usize = 16;
/// What sealing adds.
pub(crate) const OVERHEAD: usize = NONCE + TAG;

/// scrypt's cost as `(log N, p)`, with and without a password that is worth guessing. The first takes 32 MiB
/// for a moment.
const DEAR: (u32, u32) = (15, 4);
const CHEAP: (u32, u32) = (10, 1);

/// An irreducible polynomial, as restic wants one in every configuration. Our chunks are cut without it; it is
/// the one of restic's own documentation.
const POLYNOMIAL: &str = "25b468838dcb75";

/// The key that opens everything else, in a key file: bytes are in base 64.
#[derive(Serialize, Deserialize)]
struct Master {
    mac: Mac,
    encrypt: String,
}

#[derive(Serialize, Deserialize)]
struct Mac {
    k: String,
    r: String,
}

/// A key file. What it holds is sealed with what scrypt makes of the password.
#[derive(Serialize, Deserialize)]
struct Locked {
    kdf: String,
    #[serde(rename = "N")]
    n: u32,
    r: u32,
    p: u32,
    salt: String,
    data: String,
}

impl Locked {
    /// What opens it, by this password.
    fn lock(&self, password: &str) -> Option<Key> {
        let cost = u8::try_from(self.n.checked_ilog2()?).ok()?;
        let cost = scrypt::Params::new(cost, self.r, self.p).ok()?;
        let salt = BASE64_STANDARD.decode(&self.salt).ok()?;
        let mut key = [0; 64];
        scrypt::scrypt(password.as_bytes(), &salt, &cost, &mut key).ok()?;
        Some(Key(key))
    }

    fn open(&self, password: &str) -> Option<Key> {
        let sealed = BASE64_STANDARD.decode(&self.data).ok()?;
        let master: Master = serde_json::from_slice(&self.lock(password)?.open(&sealed)?).ok()?;
        let parts = [master.encrypt, master.mac.k, master.mac.r];
        let parts = parts.map(|part| BASE64_STANDARD.decode(part).ok());
        let parts: Option<Vec<_>> = parts.into_iter().collect();
        parts?.concat().try_into().ok().map(Key)
    }
}

/// Seals and opens everything but the key files.
#[derive(Clone)]
pub(crate) struct Key([u8; 64]);

/// The hash of some bytes, by which restic names everything.
pub(crate) fn hash(bytes: &[u8]) -> Id {
    // Unlike `sha2`, ring uses vector instructions where a processor has none for SHA.
    let mut id = [0; 32];
    id.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    Id(id)
}

impl Key {
    fn cipher(&self) -> Aes256CtrPoly1305Aes {
        Aes256CtrPoly1305Aes::new(&self.0.into())
    }

    pub(crate) fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let mut nonce = Nonce::default();
        rand::rng().fill_bytes(&mut nonce);
        let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        let body = sealed.get_mut(NONCE..).unwrap_or_default();
        // It fails above 2^36 bytes alone; a tag of zeros would be refused by every reader.
        let tag = self.cipher().encrypt_in_place_detached(&nonce, &[], body);
        sealed.extend_from_slice(&tag.unwrap_or_default());
        sealed
    }

    /// `None`: it was not sealed with this key, or has changed.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_at_checked(NONCE)?;
        let (body, tag) = rest.split_at_checked(rest.len().checked_sub(TAG)?)?;
        let mut plain = body.to_vec();
        let (nonce, tag) = (Nonce::from_slice(nonce), Tag::from_slice(tag));
        let opened = self
            .cipher()
            .decrypt_in_place_detached(nonce, &[], &mut plain, tag);
        opened.is_ok().then_some(plain)
    }
}

/// The key of a repository, and the file that held it.
pub(crate) type Unlocked = (Key, Vec<u8>);

/// The key of the repository that is there; `None`: there is none.
pub(crate) fn find(files: &dyn Files, password: &str) -> Result<Option<Unlocked>, Error> {
    let config = files.read(Kind::Config, NO_ID)?;
    let mut sealed: Vec<_> = config.into_iter().collect();
    // The configuration may be lost or damaged. These tell as well that there is a repository, and its key.
    for kind in [Kind::Index, Kind::Snapshot] {
        let smallest = files.list(kind)?.into_iter().min_by_key(|(_, size)| *size);
        if let Some((id, _)) = smallest {
            sealed.extend(files.read(kind, id)?);
        }
    }
    if sealed.is_empty() {
        return Ok(None);
    }
    for (id, _) in files.list(Kind::Key)? {
        // A damaged one could ask scrypt for any amount of memory.
        let Some(file) = files.read(Kind::Key, id)?.filter(|file| hash(file) == id) else {
            continue;
        };
        let locked = serde_json::from_slice::<Locked>(&file).ok();
        let Some(key) = locked.and_then(|locked| locked.open(password)) else {
            continue;
        };
        // Others who made it at the same time, and were later, may have left a key that opens nothing.
        if sealed.iter().any(|sealed| key.open(sealed).is_some()) {
            return Ok(Some((key, file)));
        }
    }
    Err(Error::Password {
        place: files.describe(),
    })
}

/// A key file twice, under two names: without one nothing can be read.
pub(crate) fn both_copies(file: &[u8]) -> [Vec<u8>; 2] {
    let file = file.trim_ascii_end();
    [file.to_vec(), [file, b"\n"].concat()]
}

/// A configuration for restic. Nothing else depends on what it says.
pub(crate) fn new_config(key: &Key) -> Vec<u8> {
    let random = Id(rand::random());
    let config = json!({"version": 2, "id": random.to_string(), "chunker_polynomial": POLYNOMIAL});
    key.seal(config.to_string().as_bytes())
}

/// What the configuration is called, of which there is one.
pub(crate) const NO_ID: Id = Id([0; 32]);

/// Makes the repository. Its configuration is what decides who does.
pub(crate) fn make(files: &dyn Files, password: &str) -> Result<Unlocked, Error> {
    let (file, key) = locked(password).ok_or_else(|| Error::Damaged {
        place: files.describe(),
        what: "a key that was made just now".to_owned(),
    })?;
    let copies = both_copies(&file);
    // First, so that nobody finds a repository without its key.
    for copy in &copies {
        files.write(Kind::Key, hash(copy), copy)?;
    }
    let config = new_config(&key);
    let written = files.write(Kind::Config, NO_ID, &config);
    match files.read(Kind::Config, NO_ID)? {
        Some(there) if there == config => Ok((key, file)),
        Some(_) => {
            for copy in &copies {
                files.remove(Kind::Key, hash(copy))?;
            }
            find(files, password)?.ok_or_else(|| Error::Damaged {
                place: files.describe(),
                what: "the configuration".to_owned(),
            })
        }
        None => Err(written.err().map_or_else(
            || Error::Damaged {
                place: files.describe(),
                what: "the configuration, written just now,".to_owned(),
            },
            Error::Files,
        )),
    }
}

fn random() -> [u8; 64] {
    let mut random = [0; 64];
    rand::rng().fill_bytes(&mut random);
    random
}

/// A new key, and the file that holds it.
fn locked(password: &str) -> Option<(Vec<u8>, Key)> {
    let key = Key(random());
    let (cost, p) = match password == crate::OPEN {
        true => CHEAP,
        false => DEAR,
    };
    let mut file = Locked {
        kdf: "scrypt".to_owned(),
        n: 1 << cost,
        r: 8,
        p,
        salt: BASE64_STANDARD.encode(random()),
        data: String::new(),
    };
    let (encrypt, mac) = key.0.split_at(32);
    let (k, r) = mac.split_at(16);
    let master = Master {
        mac: Mac {
            k: BASE64_STANDARD.encode(k),
            r: BASE64_STANDARD.encode(r),
        },
        encrypt: BASE64_STANDARD.encode(encrypt),
    };
    let sealed = file
        .lock(password)?
        .seal(&serde_json::to_vec(&master).ok()?);
    file.data = BASE64_STANDARD.encode(sealed);
    Some((serde_json::to_vec(&file).ok()?, key))
}
