//! Parses and formats the address of a server's port: `http://HOST:PORT`, or the same with the scheme of the server's
//! own protocol.

use std::{fmt, str::FromStr};

use chronik_providers::{Address, Host};

/// The address of a server's port. It has no path; drivers add their own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// The URL schemes of the server's protocol.
    pub schemes: Schemes,
    /// True if the URL uses the TLS scheme.
    pub is_secure: bool,
    /// The host.
    pub host: Host,
    /// The port.
    pub port: u16,
}

/// The plain and TLS URL schemes of a protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schemes {
    /// The scheme without TLS.
    pub plain: &'static str,
    /// The scheme with TLS.
    pub secure: &'static str,
    /// The server's default port, used as an example in error messages.
    pub port: u16,
}

/// The schemes `http://` and `https://`.
pub(crate) const HTTP: Schemes = Schemes {
    plain: "http",
    secure: "https",
    port: 2379,
};

impl Url {
    /// Parses a URL that has one of these schemes.
    ///
    /// # Errors
    /// Fails if the URL is invalid. The message is worded to follow the flag's value.
    pub(crate) fn read(text: &str, schemes: Schemes) -> Result<Self, String> {
        let invalid = || {
            let Schemes { plain, port, .. } = schemes;
            format!(
                "has an invalid URL `{text}`: write {plain}://HOST:PORT, such as \
                 {plain}://127.0.0.1:{port}"
            )
        };

        let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
        if scheme != schemes.plain && scheme != schemes.secure {
            return Err(invalid());
        }
        let is_secure = scheme != schemes.plain;

        let Address { host, port } = rest.trim_end_matches('/').parse().map_err(|_| invalid())?;
        let port = port.ok_or_else(invalid)?.get();
        Ok(Self {
            schemes,
            is_secure,
            host,
            port,
        })
    }

    /// Returns `HOST:PORT` as written in a URL.
    pub fn authority(&self) -> String {
        authority(&self.host, self.port)
    }

    /// Parses a `HOST:PORT` address without a scheme, for a port that does not use HTTP.
    ///
    /// # Errors
    /// Fails if the address is invalid. The message is worded to follow the flag.
    pub fn of_port(text: &str) -> Result<Self, String> {
        let read = Self::read(&format!("http://{text}"), HTTP);
        read.map_err(|_| {
            format!("has an invalid address `{text}`: write HOST:PORT, such as 127.0.0.1:2181")
        })
    }
}

/// Formats a host and port as in a URL, with brackets around an IPv6 address.
pub(crate) fn authority(host: &Host, port: u16) -> String {
    match host {
        Host::Ip(std::net::IpAddr::V6(ip)) => format!("[{ip}]:{port}"),
        Host::Ip(std::net::IpAddr::V4(ip)) => format!("{ip}:{port}"),
        Host::Name(name) => format!("{}:{port}", name.as_str()),
    }
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::read(text, HTTP)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Schemes { plain, secure, .. } = self.schemes;
        write!(
            f,
            "{}://{}",
            if self.is_secure { secure } else { plain },
            self.authority()
        )
    }
}

/// Formats a host and port reported by a server in the form that agents advertise, with brackets around an IPv6
/// address.
pub(crate) fn address(host: &str, port: impl fmt::Display) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_requires_scheme_host_and_port() {
        for text in [
            "http://127.0.0.1:2379",
            "https://etcd-1:2379",
            "http://[::1]:2379",
        ] {
            assert_eq!(text.parse::<Url>().unwrap().to_string(), text);
        }
        assert_eq!(
            "http://a:1/".parse::<Url>().unwrap().to_string(),
            "http://a:1"
        );
        for text in [
            "127.0.0.1:2379",
            "ftp://a:1",
            "http://a",
            "http://a:0",
            "http://a:1/v3",
            "http://u:p@a:1",
            "",
        ] {
            let error = text.parse::<Url>().unwrap_err();
            assert!(
                error.starts_with(&format!(
                    "has an invalid URL `{text}`: write http://HOST:PORT"
                )),
                "{error}"
            );
        }
    }
}
