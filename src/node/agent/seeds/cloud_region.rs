//! Derives a cloud region, the default of `--datacenter`, from the zone that a provider reports.

/// Returns the region of an instance in `zone`, or `None` if this provider's zones do not reveal it.
pub(crate) fn of(provider: &str, zone: &str) -> Option<String> {
    match provider {
        // The region ends with the first number: `eu-central-1a`, `us-west-2-lax-1a`, `europe-west10-b`.
        "aws" | "gce" => {
            let number_start = zone.find(|char: char| char.is_ascii_digit())?;
            let digits = zone[number_start..]
                .bytes()
                .take_while(u8::is_ascii_digit)
                .count();
            Some(zone[..number_start + digits].to_owned())
        }
        // These clouds have no zones, so their providers report the region.
        "digitalocean" | "hcloud" | "linode" => Some(zone.to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_follows_each_clouds_zone_names() {
        for (provider, zone, region) in [
            ("aws", "eu-central-1a", Some("eu-central-1")),
            ("aws", "us-gov-west-1b", Some("us-gov-west-1")),
            ("aws", "us-west-2-lax-1a", Some("us-west-2")),
            ("aws", "local", None),
            ("gce", "europe-west10-b", Some("europe-west10")),
            ("hcloud", "fsn1", Some("fsn1")),
            ("azure", "1", None),
            ("k8s", "eastus-1", None),
        ] {
            assert_eq!(of(provider, zone).as_deref(), region, "{provider} {zone}");
        }
    }
}
