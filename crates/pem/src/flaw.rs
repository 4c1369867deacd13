//! Why keys or certificates cannot be used, with the command that mends it.

/// Why keys or certificates cannot be used. The text continues "cannot use PATH: ".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// The system's reason.
    #[error("{0}")]
    Unreadable(String),
    /// It is larger than any file with certificates.
    #[error("it is too large for keys and certificates")]
    TooLarge,
    /// A folder lacks this file.
    #[error("it is a directory, so it needs {0}")]
    NoFile(&'static str),
    /// A flaw of this file of a folder.
    #[error("{0}: {1}")]
    In(&'static str, Box<Flaw>),
    /// It has another format than PEM.
    #[error("it is {format}, and not PEM in ASCII or UTF-8; `{command}` converts it")]
    Format {
        /// The format that it has.
        format: &'static str,
        /// The command that makes PEM of it.
        command: &'static str,
    },
    /// A block with this label has no end, or is not base64.
    #[error("its block {0} is damaged or incomplete")]
    Damaged(String),
    /// It has no certificate.
    #[error("it has no certificate in the format PEM")]
    NoCertificate,
    /// It has only what comes before a certificate.
    #[error("it has a request for a certificate, which an authority must sign first")]
    Request,
    /// It has no key.
    #[error("it has no key")]
    NoKey,
    /// The key needs a password.
    #[error("its key is encrypted; `openssl pkey -in FILE -out NEW` decrypts it, and writes only the key")]
    Encrypted,
    /// TLS cannot sign with the key.
    #[error(
        "its key is too weak, damaged, or of an unknown kind; use ECDSA on P-256, P-384 or P-521, Ed25519, or RSA with at least 2048 bits"
    )]
    UnsupportedKey,
    /// The key or its certificate has the parameters of a curve instead of its name.
    #[error(
        "its key has explicit curve parameters, and TLS needs a named curve; convert it with `openssl ec -in FILE -param_enc named_curve \
         -out NEW`, and get a new certificate for the result"
    )]
    ExplicitCurve,
    /// The certificate has the public half of the key, in a form that TLS refuses.
    #[error("its certificate belongs to its key, but TLS refuses it: {0}")]
    UnsupportedCertificate(String),
    /// The key belongs to another certificate.
    #[error("its key does not belong to its certificate")]
    WrongKey,
}
