use crate::{Client, ClientTlsConfig, Error, Identity, transport::Transport};

fn damaged() -> ClientTlsConfig {
    ClientTlsConfig::new().identity(Identity::from_pem("no certificate", "no key"))
}

#[test]
fn invalid_private_key_is_rejected_when_the_client_is_built() {
    let made = Client::connect(["127.0.0.1"]).tls(damaged()).lazy();
    assert!(matches!(made, Err(Error::Request(failure)) if failure.message.contains("TLS settings")));
}

#[test]
fn debug_output_omits_the_private_key() {
    assert_eq!(format!("{:?}", Transport::Tls(Box::new(damaged()))), "Tls");
}
