//! Breaks a cycle of exchanged addresses for a server that refuses an address while it lists another member there.

/// Returns `address`, with a zero before its port if it is still among the `listed` ones.
///
/// etcd compares only the text of its members' URLs. The other spelling works just as well, and a later update
/// replaces it.
pub fn unused_spelling(address: &str, listed: &[&str]) -> String {
    let Some((host, port)) = address.rsplit_once(':') else {
        return address.to_owned();
    };

    let alias = format!("{host}:0{port}");
    if listed.contains(&address) && !listed.contains(&alias.as_str()) {
        alias
    } else {
        address.to_owned()
    }
}
