//! Reads the variables that tell test programs how to connect: see clients/tests/soaks.py.

use std::{env::var, error::Error, fs::read, time::Duration};

use redan_client::{Certificate, Client, ClientTlsConfig, Connect, Identity};

pub fn connect(addresses: &str) -> Result<Connect, Box<dyn Error>> {
    let timeout = Duration::from_secs(var("REDAN_TIMEOUT").map_or(Ok(100), |seconds| seconds.parse())?);
    let attempt_timeout = Duration::from_secs(var("REDAN_ATTEMPT_TIMEOUT").map_or(Ok(2), |seconds| seconds.parse())?);
    let mut connect = Client::connect([addresses]).password(var("REDAN_PASSWORD").unwrap_or_default());
    if let Ok(user) = var("REDAN_USER") {
        connect = connect.user(user);
    }
    if let Ok(ca) = var("REDAN_CACERT") {
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(ca)?));
        if let Ok(cert) = var("REDAN_CERT") {
            tls = tls.identity(Identity::from_pem(read(cert)?, read(var("REDAN_KEY")?)?));
        }
        if let Ok(name) = var("REDAN_SERVER_NAME") {
            tls = tls.domain_name(name);
        }
        connect = connect.tls(tls);
    }
    Ok(connect.timeout(timeout).attempt_timeout(attempt_timeout))
}
