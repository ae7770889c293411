//! The key of a repository, and the file that holds it, locked with a password.
//!
//! Who gives no password gets [`crate::OPEN`]'s: the key lies beside the data then, and is protected as the
//! data is. restic opens it all the same.

use std::collections::BTreeSet;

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
const DEAR: (u32, u64) = (15, 4);
const CHEAP: (u32, u64) = (10, 1);
/// The limits on what a key file may ask of scrypt. A failed allocation aborts the process.
const MAX_MIB: u128 = 256;
const MAX_R: u64 = 32;
const MAX_P: u64 = 16;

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
    n: u64,
    r: u64,
    p: u64,
    salt: String,
    data: String,
    /// The key files of earlier passwords. restic and older releases ignore it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    replaces: BTreeSet<Id>,
}

impl Locked {
    fn is_within_limits(&self) -> bool {
        self.r <= MAX_R
            && self.p <= MAX_P
            && 128 * u128::from(self.n) * u128::from(self.r) <= MAX_MIB << 20
    }

    /// What opens it, by this password.
    fn lock(&self, password: &str) -> Option<Key> {
        let cost = u8::try_from(self.n.checked_ilog2()?).ok()?;
        let cost =
            scrypt::Params::new(cost, self.r.try_into().ok()?, self.p.try_into().ok()?).ok()?;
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
#[derive(Clone, PartialEq, Eq)]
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
        self.seal_with(nonce, plain)
    }

    /// Gives the same bytes each time. The nonce is the hash of `plain`, which must not be a secret.
    pub(crate) fn seal_deterministically(&self, plain: &[u8]) -> Vec<u8> {
        self.seal_with(*Nonce::from_slice(hash(plain).0.split_at(NONCE).0), plain)
    }

    fn seal_with(&self, nonce: Nonce, plain: &[u8]) -> Vec<u8> {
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
pub(crate) type Unlocked = (Key, KeyFile);

/// A key file as it is stored.
#[derive(Clone)]
pub(crate) struct KeyFile {
    bytes: Vec<u8>,
    pub(crate) replaces: BTreeSet<Id>,
}

/// What a password opens.
pub(crate) struct Keys {
    pub(crate) opened: Vec<Unlocked>,
    /// Why a key file was not tried.
    refused: Option<String>,
}

/// Tries the password on every key file. Keys count only if `is_ours`: tasks that lost the race to create
/// the repository may have left a key that opens nothing.
pub(crate) fn unlock(
    files: &dyn Files,
    password: &str,
    is_ours: impl Fn(&Key) -> bool,
) -> Result<Keys, Error> {
    let (mut opened, mut refused, mut tried) = (Vec::new(), None, BTreeSet::new());
    for (id, _) in files.list(Kind::Key)? {
        let Some(file) = files.read(Kind::Key, id)?.filter(|file| hash(file) == id) else {
            continue;
        };
        let bytes = file.trim_ascii_end().to_vec();
        let Ok(locked) = serde_json::from_slice::<Locked>(&bytes) else {
            continue;
        };
        if !locked.is_within_limits() {
            let (path, place) = (Kind::Key.path(id), files.describe());
            let Locked { n, r, p, .. } = locked;
            refused = Some(format!(
                "the password opens no key file of the backup repository {place}, and {path} was not tried: \
                 its scrypt parameters (N={n}, r={r}, p={p}) exceed the limits ({MAX_MIB} MiB, r={MAX_R}, \
                 p={MAX_P}); check the password, or restore keys/ from a copy of the store"
            ));
        } else if tried.insert(hash(&bytes))
            && let Some(key) = locked.open(password).filter(&is_ours)
        {
            let replaces = locked.replaces;
            opened.push((key, KeyFile { bytes, replaces }));
        }
    }
    Ok(Keys { opened, refused })
}

/// The latest of some key files: each one replaces all that its predecessor replaces, and that one.
pub(crate) fn newest<T>(
    candidates: impl Iterator<Item = T>,
    file: impl Fn(&T) -> &KeyFile,
) -> Option<T> {
    candidates.max_by_key(|it| file(it).replaces.len())
}

/// The key of the repository that is there, by the first password that opens it; `None`: there is none.
pub(crate) fn find(files: &dyn Files, passwords: &[&str]) -> Result<Option<Unlocked>, Error> {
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
    let is_ours = |key: &Key| sealed.iter().any(|sealed| key.open(sealed).is_some());
    let mut refused = None;
    for password in passwords {
        let keys = unlock(files, password, is_ours)?;
        if let Some(unlocked) = newest(keys.opened.into_iter(), |(_, file)| file) {
            return Ok(Some(unlocked));
        }
        refused = keys.refused;
    }
    Err(match refused {
        // Not `Damaged`: that would count against the backups, which may be intact.
        Some(why) => Error::Files(why.into()),
        None => Error::Password {
            place: files.describe(),
        },
    })
}

/// A configuration for restic. Nothing else depends on what it says.
pub(crate) fn new_config(key: &Key) -> Vec<u8> {
    let random = Id(rand::random());
    let config = json!({"version": 2, "id": random.to_string(), "chunker_polynomial": POLYNOMIAL});
    key.seal(config.to_string().as_bytes())
}

/// What the configuration is called, of which there is one.
pub(crate) const NO_ID: Id = Id([0; 32]);

/// Makes the repository. Its configuration is what decides who does; the others open it by `passwords`.
pub(crate) fn make(
    files: &dyn Files,
    password: &str,
    passwords: &[&str],
) -> Result<Unlocked, Error> {
    let key = Key(random());
    let file = KeyFile::new(&key, password, BTreeSet::new()).ok_or_else(|| Error::Damaged {
        place: files.describe(),
        what: "a key that was made just now".to_owned(),
    })?;
    let copies = file.copies();
    // First, so that nobody finds a repository without its key.
    for (id, copy) in &copies {
        files.write(Kind::Key, *id, copy)?;
    }
    let config = new_config(&key);
    let written = files.write(Kind::Config, NO_ID, &config);
    match files.read(Kind::Config, NO_ID)? {
        Some(there) if there == config => Ok((key, file)),
        Some(_) => {
            for (id, _) in &copies {
                files.remove(Kind::Key, *id)?;
            }
            find(files, passwords)?.ok_or_else(|| Error::Damaged {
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

impl KeyFile {
    /// It is stored twice, under two names: without one nothing can be read.
    pub(crate) fn copies(&self) -> [(Id, Vec<u8>); 2] {
        let copies = [self.bytes.clone(), [self.bytes.as_slice(), b"\n"].concat()];
        copies.map(|copy| (hash(&copy), copy))
    }

    /// Its own names, and those that it replaces.
    pub(crate) fn lineage(&self) -> Vec<Id> {
        let own = self.copies().map(|(id, _)| id);
        self.replaces.iter().copied().chain(own).collect()
    }

    pub(crate) fn new(key: &Key, password: &str, replaces: BTreeSet<Id>) -> Option<Self> {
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
            replaces,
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
        Some(Self {
            bytes: serde_json::to_vec(&file).ok()?,
            replaces: file.replaces,
        })
    }
}
