//! Certificates, a node's file, serial numbers and the header `Authorization` never cause a panic.
#![no_main]

use annulus_coordinator::Serial;
use annulus_ring::NodeName;
use annulus_security::{Certificate, Credentials, Token};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(certificate) = Certificate::parse(data.to_vec().into()) {
        let pem = certificate.to_pem();
        assert_eq!(Certificate::all_in(pem.as_bytes()), Ok(vec![certificate]));
    }
    let _ = Credentials::parse(data, &NodeName::parse("n1").expect("a valid name"));
    let _ = Token::hash_in(data);
    if let Ok(serial) = String::from_utf8_lossy(data).parse::<Serial>() {
        assert_eq!(serial.to_string().parse(), Ok(serial));
    }
});
