//! Decides what the other members learn about a check, so that they can run it while this agent is absent.

use chronik_core::view::announced_check::{AnnouncedCheck, HttpCheck};

use super::{
    check_definition::{Disclosure, EndpointCheck},
    check_secrets::is_common_path,
};

/// Returns `None` if the others should only connect to the endpoint's port.
pub(super) fn of(check: &EndpointCheck) -> Option<AnnouncedCheck> {
    let only_connects = check.http.is_none() && check.port.is_none();
    if only_connects || check.disclosure == Disclosure::Nothing {
        return None;
    }

    let http = check.http.as_ref().map(|http| {
        let is_public = check.disclosure == Disclosure::AnyPath || is_common_path(&http.path);
        HttpCheck {
            uses_tls: http.uses_tls,
            path: is_public.then(|| http.path.clone()),
            server_name: http.server_name.clone(),
            timeout: check.timeout,
        }
    });
    Some(AnnouncedCheck {
        port: check.port,
        http,
    })
}

#[cfg(test)]
mod tests {
    use chronik_core::view::announced_check;

    use super::*;

    #[test]
    fn common_path_is_announced() {
        for path in [
            "/",
            "/Health",
            "/v1/status/leader",
            "/actuator/health/readiness",
            "/-/ready",
            "/_cluster/health",
        ] {
            assert_eq!(
                announced(&format!("a=http:{path}")),
                Some(format!("a=http{path}"))
            );
        }
    }

    #[test]
    fn path_that_may_have_a_secret_is_withheld() {
        for path in [
            "/up?ok",
            "/up;ok",
            "/up%20",
            "/up=ok",
            "/admin@up",
            "/up/deadbeef",
            "/up/swordfish",
            "/up/4711",
            "/v4711",
        ] {
            assert_eq!(
                announced(&format!("a=http:{path}")).unwrap(),
                "a=http",
                "{path}"
            );
        }
    }

    #[test]
    fn options_decide_what_is_announced() {
        for (check, expected) in [
            ("a=tcp timeout=5s", None),
            ("a=tcp port=81", Some("a=tcp,port=81")),
            ("a=http:/up port=81 announce=false", None),
            ("a=http:/shop?x=1 announce=true", Some("a=http/shop?x=1")),
            #[cfg(feature = "tls")]
            (
                "a=https:/up ca_file=/ca.pem server_name=web timeout=5s",
                Some("a=https,name=web,timeout=5000/up"),
            ),
        ] {
            assert_eq!(announced(check).as_deref(), expected, "{check}");
        }
    }

    fn announced(text: &str) -> Option<String> {
        let check: EndpointCheck = text.parse().unwrap();
        announced_check::encode(&[(check.endpoint.clone(), of(&check)?)].into())
    }
}
