//! How nodes are reached: in plain text, or by TLS.

use std::{error::Error, fmt};

#[cfg(feature = "tls")]
use tonic::transport::ClientTlsConfig;
use tonic::transport::Endpoint;

pub(crate) enum Transport {
    Plain,
    #[cfg(feature = "tls")]
    Tls(Box<ClientTlsConfig>),
}

impl Transport {
    /// Returns the endpoint of a node, or why the address or the certificates cannot be used.
    pub fn endpoint(&self, address: &str) -> Result<Endpoint, String> {
        let made = match self {
            Self::Plain => Endpoint::from_shared(format!("http://{address}")),
            #[cfg(feature = "tls")]
            Self::Tls(config) => Endpoint::from_shared(format!("https://{address}"))
                .and_then(|endpoint| endpoint.tls_config(*config.clone())),
        };
        made.map_err(|error| error.source().unwrap_or(&error).to_string())
    }
}

// The derived form would print the private key.
impl fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if matches!(self, Self::Plain) { "Plain" } else { "Tls" })
    }
}
