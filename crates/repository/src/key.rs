//! The repository's master key, and the password-encrypted key files that hold it.
//!
//! If the user sets no password, the well-known [`crate::OPEN`] is used, so the data is protected only by the store's
//! access control. restic can open the repository either way.

use std::collections::BTreeSet;

use aes256ctr_poly1305aes::aead::AeadInPlace as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Nonce, Tag};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rand::Rng as _;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Error, Files, Id, Kind};

/// The sizes of the random nonce before the ciphertext and of the authentication tag after it.
const NONCE: usize = 16;
const TAG: usize = 16;
/// The number of bytes that encryption adds.
pub(crate) const OVERHEAD: usize = NONCE + TAG;

/// The scrypt cost parameters as `(log N, p)`. The strong cost, for a user's password, briefly uses 32 MiB; the weak
/// cost is for the well-known default password.
const STRONG_COST: (u32, u64) = (15, 4);
const WEAK_COST: (u32, u64) = (10, 1);
/// Limits on a key file's scrypt parameters, because a failed allocation would abort the process.
const MAX_MIB: u128 = 256;
const MAX_R: u64 = 32;
const MAX_P: u64 = 16;

/// restic requires an irreducible chunker polynomial in every configuration. Our chunker does not use it, so this is
/// the example from restic's documentation.
const POLYNOMIAL: &str = "25b468838dcb75";

/// The master key as it is serialized inside a key file, with base64-encoded fields.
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

/// The JSON of a key file. `data` is the master key, encrypted with a key that scrypt derives from the password.
#[derive(Serialize, Deserialize)]
struct KeyFileJson {
    kdf: String,
    #[serde(rename = "N")]
    n: u64,
    r: u64,
    p: u64,
    salt: String,
    data: String,
    /// The IDs of the key files for earlier passwords. restic ignores this field.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    replaces: BTreeSet<Id>,
}

impl KeyFileJson {
    fn is_within_limits(&self) -> bool {
        self.r <= MAX_R
            && self.p <= MAX_P
            && 128 * u128::from(self.n) * u128::from(self.r) <= MAX_MIB << 20
    }

    /// Derives the key that encrypts `data` from `password`.
    fn derive_key(&self, password: &str) -> Option<Key> {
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
        let master: Master =
            serde_json::from_slice(&self.derive_key(password)?.open(&sealed)?).ok()?;
        let parts = [master.encrypt, master.mac.k, master.mac.r];
        let parts = parts.map(|part| BASE64_STANDARD.decode(part).ok());
        let parts: Option<Vec<_>> = parts.into_iter().collect();
        parts?.concat().try_into().ok().map(Key)
    }
}

/// A key for authenticated encryption. The master key encrypts everything except the key files.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key([u8; 64]);

/// The SHA-256 hash, which restic uses as the ID of every file and chunk.
pub(crate) fn hash(bytes: &[u8]) -> Id {
    // Unlike `sha2`, ring falls back to SIMD on CPUs without SHA instructions.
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

    /// Encrypts reproducibly, with a nonce derived from the hash of `plain`. `plain` must not be secret.
    pub(crate) fn seal_deterministically(&self, plain: &[u8]) -> Vec<u8> {
        self.seal_with(*Nonce::from_slice(hash(plain).0.split_at(NONCE).0), plain)
    }

    fn seal_with(&self, nonce: Nonce, plain: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        let body = sealed.get_mut(NONCE..).unwrap_or_default();
        // Encryption fails only for inputs larger than 2^36 bytes. The tag would then be all zeros, which every reader
        // rejects.
        let tag = self.cipher().encrypt_in_place_detached(&nonce, &[], body);
        sealed.extend_from_slice(&tag.unwrap_or_default());
        sealed
    }

    /// Decrypts `sealed`. Returns `None` if it was modified or encrypted with a different key.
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

/// The master key, and the key file that it was decrypted from.
pub(crate) type Unlocked = (Key, KeyFile);

/// A key file as it is stored.
#[derive(Clone)]
pub(crate) struct KeyFile {
    bytes: Vec<u8>,
    pub(crate) replaces: BTreeSet<Id>,
}

/// The result of trying one password on all key files.
pub(crate) struct Keys {
    pub(crate) opened: Vec<Unlocked>,
    /// The error to report if a key file was skipped for exceeding the scrypt limits.
    refused: Option<String>,
}

/// Tries the password on every key file. Only keys that pass `is_ours` are returned, because tasks that lost the race
/// to create the repository may have left keys that decrypt nothing.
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
        let Ok(parsed) = serde_json::from_slice::<KeyFileJson>(&bytes) else {
            continue;
        };
        if !parsed.is_within_limits() {
            let (path, place) = (Kind::Key.path(id), files.describe());
            let KeyFileJson { n, r, p, .. } = parsed;
            refused = Some(format!(
                "the password does not match any key file of the backup repository {place}, and {path} was skipped: \
                 its scrypt parameters (N={n}, r={r}, p={p}) exceed the limits ({MAX_MIB} MiB, r={MAX_R}, \
                 p={MAX_P}); check the password, or restore keys/ from a copy of the store"
            ));
        } else if tried.insert(hash(&bytes))
            && let Some(key) = parsed.open(password).filter(&is_ours)
        {
            let replaces = parsed.replaces;
            opened.push((key, KeyFile { bytes, replaces }));
        }
    }
    Ok(Keys { opened, refused })
}

/// Picks the newest key file: the one with the longest `replaces` list, because that list names all earlier key files.
pub(crate) fn newest<T>(
    candidates: impl Iterator<Item = T>,
    file: impl Fn(&T) -> &KeyFile,
) -> Option<T> {
    candidates.max_by_key(|it| file(it).replaces.len())
}

/// Finds the master key with the first password that works. Returns `None` if no repository exists yet.
pub(crate) fn find(files: &dyn Files, passwords: &[&str]) -> Result<Option<Unlocked>, Error> {
    let config = files.read(Kind::Config, NO_ID)?;
    let mut sealed: Vec<_> = config.into_iter().collect();
    // The configuration may be missing or corrupt, so also check the key against an index and a snapshot file.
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
        // Do not return `Error::Damaged`: callers would then report the backups as corrupt, although they may be
        // intact.
        Some(why) => Error::Files(why.into()),
        None => Error::Password {
            place: files.describe(),
        },
    })
}

/// Creates the encrypted configuration file. Only restic uses its contents.
pub(crate) fn new_config(key: &Key) -> Vec<u8> {
    let random = Id(rand::random());
    let config = json!({"version": 2, "id": random.to_string(), "chunker_polynomial": POLYNOMIAL});
    key.seal(config.to_string().as_bytes())
}

/// The placeholder ID of the configuration file, which has no ID of its own.
pub(crate) const NO_ID: Id = Id([0; 32]);

/// Creates the repository. The task that writes the configuration first wins; the others open it with `passwords`.
pub(crate) fn make(
    files: &dyn Files,
    password: &str,
    passwords: &[&str],
) -> Result<Unlocked, Error> {
    let key = Key(random());
    let file = KeyFile::new(&key, password, BTreeSet::new()).ok_or_else(|| Error::Damaged {
        place: files.describe(),
        what: "the newly generated key".to_owned(),
    })?;
    let copies = file.copies();
    // Write the key files first, so that a configuration never exists without its key.
    for (id, copy) in &copies {
        files.write(Kind::Key, *id, copy)?;
    }
    let config = new_config(&key);
    let written = files.write(Kind::Config, NO_ID, &config);
    match files.read(Kind::Config, NO_ID)? {
        Some(stored) if stored == config => Ok((key, file)),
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
                what: "the newly written configuration".to_owned(),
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
    /// Returns the two copies of this key file to store, which differ by a trailing newline. With a single copy, the
    /// loss of one file would make all backups unreadable.
    pub(crate) fn copies(&self) -> [(Id, Vec<u8>); 2] {
        let copies = [self.bytes.clone(), [self.bytes.as_slice(), b"\n"].concat()];
        copies.map(|copy| (hash(&copy), copy))
    }

    /// The IDs of both copies of this key file and of all key files that it replaces.
    pub(crate) fn lineage(&self) -> Vec<Id> {
        let own = self.copies().map(|(id, _)| id);
        self.replaces.iter().copied().chain(own).collect()
    }

    pub(crate) fn new(key: &Key, password: &str, replaces: BTreeSet<Id>) -> Option<Self> {
        let (cost, p) = match password == crate::OPEN {
            true => WEAK_COST,
            false => STRONG_COST,
        };
        let mut file = KeyFileJson {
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
            .derive_key(password)?
            .seal(&serde_json::to_vec(&master).ok()?);
        file.data = BASE64_STANDARD.encode(sealed);
        Some(Self {
            bytes: serde_json::to_vec(&file).ok()?,
            replaces: file.replaces,
        })
    }
}
