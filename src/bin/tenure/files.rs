//! Reads certificates, keys and passwords. An error names the flag, the file, and what the file holds instead.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fmt, fs, io};

use rustls::RootCertStore;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tenure::etcd_client::{Certificate, Identity};

use crate::failure::{Failure, USAGE};

pub(crate) const NO_NAME: &str = "expected the name of a file, found what looks like its content";

/// All authorities of a system have a few hundred kB.
const MAX_FILE_MIB: u64 = 16;

/// The shortest key has so many letters in base64, and so has a line of PEM.
const MIN_BASE64_LETTERS: usize = 64;

/// Reads the certificates of the trusted authorities.
pub(crate) fn authorities(path: &Path) -> Result<Certificate, Failure> {
    let file = File::read("--cacert", path)?;
    match RootCertStore::empty().add_parsable_certificates(file.sections::<CertificateDer<'_>>("a certificate")?) {
        (0, _) => Err(file.wrong("the certificate is damaged")),
        _ => Ok(Certificate::from_pem(file.bytes)),
    }
}

/// Reads a client certificate and its key.
pub(crate) fn identity(cert: &Path, key: &Path) -> Result<Identity, Failure> {
    let cert = File::read("--cert", cert)?;
    let key = File::read("--key", key)?;
    let chain = cert.sections("a certificate")?;
    let private = key.sections::<PrivateKeyDer<'_>>("a private key")?.remove(0);
    match any_supported_type(&private).and_then(|private| CertifiedKey::new(chain, private).keys_match()) {
        Ok(()) => Ok(Identity::from_pem(cert.bytes, key.bytes)),
        Err(rustls::Error::InconsistentKeys(_)) => Err(key.wrong(format_args!("it is not the key of {}", cert.name))),
        Err(rustls::Error::InvalidCertificate(why)) if why.to_string().contains("UnsupportedCertVersion") => Err(cert.wrong(
            "the certificate is X.509 v1, and only v3 is supported: sign it again with extensions, as `openssl x509 -req \
             -extfile` does",
        )),
        Err(rustls::Error::InvalidCertificate(why)) => {
            Err(cert.wrong(format_args!("the certificate is not valid: {why}")))
        }
        Err(_) => Err(key.wrong("the key is damaged, or of a type that is not supported, such as P-521: use P-256, P-384, Ed25519, or RSA with \
             2048 to 4096 bits")),
    }
}

/// Reads a password: the first line of the file.
pub(crate) fn password(path: &Path) -> Result<String, Failure> {
    let file = File::read("--password-file", path)?;
    let line = file.bytes.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
    match str::from_utf8(line) {
        Ok("") => Err(file.wrong("the first line is empty")),
        Ok(password) => Ok(password.to_owned()),
        Err(_) => Err(file.wrong("the password is not in UTF-8")),
    }
}

/// Returns whether `text` contains PEM or base64.
pub(crate) fn is_content(text: &str) -> bool {
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"+/".contains(letter));
    text.contains("-----BEGIN") || words.any(is_base64)
}

/// A path can consist of the same letters. But in base64, 26 of 64 letters are capitals, and only one is a slash.
fn is_base64(word: &str) -> bool {
    let capitals = word.bytes().filter(u8::is_ascii_uppercase).count();
    let is_like_path = word.starts_with('/') || word.matches('/').count() >= word.len() / 8;
    word.len() >= MIN_BASE64_LETTERS && capitals > word.len() / 5 && !is_like_path
}

struct File {
    /// The flag and the path.
    name: String,
    /// Without a byte order mark.
    bytes: Vec<u8>,
}

impl File {
    fn read(flag: &str, path: &Path) -> Result<Self, Failure> {
        let file = Self { name: format!("{flag} {}", path.display()), bytes: Vec::new() };
        let bytes = match read_again(path) {
            Ok(bytes) => bytes,
            Err(_) if is_content(&file.name) => return Err(Failure::new(USAGE, format_args!("{flag}: {NO_NAME}"))),
            Err(error) => return Err(file.wrong(error)),
        };
        match bytes.trim_prefix("\u{feff}".as_bytes()) {
            [] => Err(file.wrong("the file is empty")),
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [_, 0, ..] => {
                Err(file.wrong("the file is in UTF-16: save it as UTF-8"))
            }
            bytes => Ok(Self { bytes: bytes.to_vec(), ..file }),
        }
    }

    /// Returns the PEM sections of one type: at least one.
    fn sections<T: PemObject>(&self, wanted: &str) -> Result<Vec<T>, Failure> {
        let found = match T::pem_slice_iter(&self.bytes).collect::<Result<Vec<_>, _>>() {
            Ok(sections) if !sections.is_empty() => return Ok(sections),
            Err(pem::Error::MissingSectionEnd { .. }) => "PEM that is cut off",
            _ => content(&self.bytes, wanted),
        };
        Err(self.wrong(format_args!("expected {wanted} in PEM, found {found}")))
    }

    fn wrong(&self, why: impl fmt::Display) -> Failure {
        Failure::new(USAGE, format_args!("{}: {why}", self.name))
    }
}

/// Reads a file anew, since it may have been replaced. A pipe has its content only once, so that is kept.
fn read_again(path: &Path) -> io::Result<Vec<u8>> {
    static PIPES: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());
    if path.is_file() {
        return read_limited(path);
    }
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    if !pipes.contains_key(path) {
        pipes.insert(path.to_owned(), read_limited(path)?);
    }
    Ok(pipes[path].clone())
}

fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    let mut limited = fs::File::open(path)?.take((MAX_FILE_MIB << 20) + 1);
    let mut bytes = Vec::new();
    limited.read_to_end(&mut bytes)?;
    if limited.limit() == 0 {
        return Err(io::Error::other(format!("the file is larger than the limit of {MAX_FILE_MIB} MiB")));
    }
    Ok(bytes)
}

/// Says what a file holds in which `wanted` was not found. Quotes nothing of it, because it may be secret.
fn content(bytes: &[u8], wanted: &str) -> &'static str {
    const PEM_LABELS: [(&str, &str); 5] = [
        ("ENCRYPTED", "an encrypted key: decrypt it with `openssl pkey`"),
        ("PRIVATE KEY-", "a private key"),
        ("PUBLIC KEY-", "a public key"),
        ("CERTIFICATE REQUEST-", "a request for a certificate"),
        ("CERTIFICATE-", "a certificate"),
    ];
    let Ok(text) = str::from_utf8(bytes) else { return "binary data, such as DER: convert it with `openssl`" };
    match PEM_LABELS.into_iter().find(|(label, _)| text.contains(label)) {
        Some((_, found)) if found == wanted => "PEM with damaged or indented lines",
        Some((_, found)) => found,
        None => "other text",
    }
}
