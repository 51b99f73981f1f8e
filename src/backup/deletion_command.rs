//! Writes the shell command with which an operator deletes all backups of some cluster ids.

use chronik_core::bootstrap::ClusterId;

use super::{
    backend::Folder,
    url::{BucketAddress, Location, Service},
};

/// Returns the command for the cluster name's `folder` in `location`, or `None` if a path cannot be quoted.
///
/// The shell expands no pattern, so the command also works with `sudo` in a directory that only the agent can read.
pub(super) fn of(location: &Location, folder: &str, ids: &[ClusterId]) -> Option<String> {
    let folder = format!("{folder}/{}", Folder::Backups.name());
    let patterns: Vec<String> = ids.iter().map(|id| format!("{id}.*")).collect();

    let commands = match location {
        Location::Directory(root) => vec![find(root.join(folder).to_str()?, &patterns)],
        Location::Bucket(address) => {
            let prefix = address.prefix.trim_end_matches('/');
            let path = format!("{prefix}/{folder}");
            let path = path.trim_start_matches('/');
            match address.service {
                Service::S3 => vec![aws(address, path, &patterns)],
                Service::Gcs => vec![gcloud(address, path, &patterns)],
                Service::Azure => patterns.iter().map(|it| az(address, path, it)).collect(),
            }
        }
    };

    let mut lines = Vec::new();
    for words in commands {
        lines.push(shlex::try_join(words.iter().map(String::as_str)).ok()?);
    }
    Some(lines.join(" && "))
}

fn find(dir: &str, patterns: &[String]) -> Vec<String> {
    let mut command = words(&["find", dir]);
    for (position, pattern) in patterns.iter().enumerate() {
        if position > 0 {
            command.push("-o".to_owned());
        }
        command.extend(words(&["-name", pattern, "-delete"]));
    }
    command
}

fn aws(address: &BucketAddress, path: &str, patterns: &[String]) -> Vec<String> {
    let url = format!("s3://{}/{path}/", address.bucket);
    let mut command = words(&["aws", "s3", "rm", &url, "--recursive", "--exclude", "*"]);
    for pattern in patterns {
        command.extend(words(&["--include", pattern]));
    }

    if let Some(endpoint) = &address.endpoint {
        command.extend(words(&["--endpoint-url", endpoint]));
    }
    if let Some(region) = &address.region {
        command.extend(words(&["--region", region]));
    }
    command
}

fn gcloud(address: &BucketAddress, path: &str, patterns: &[String]) -> Vec<String> {
    let mut command = words(&["gcloud", "storage", "rm"]);
    for pattern in patterns {
        command.push(format!("gs://{}/{path}/{pattern}", address.bucket));
    }
    command
}

/// This tool takes only one pattern.
fn az(address: &BucketAddress, path: &str, pattern: &str) -> Vec<String> {
    let pattern = format!("{path}/{pattern}");
    let mut command = words(&["az", "storage", "blob", "delete-batch"]);
    command.extend(words(&["--source", &address.bucket, "--pattern", &pattern]));
    if let Some(account) = &address.account {
        command.extend(words(&["--account-name", account]));
    }
    command
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().copied().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;
    use crate::StoreUrl;

    const FIRST: &str = "01010101-0101-0101-0101-010101010101";
    const SECOND: &str = "02020202-0202-0202-0202-020202020202";
    const KEPT: &str = "03030303-0303-0303-0303-030303030303";

    #[test]
    fn command_deletes_only_the_named_clusters_in_a_directory_of_any_name() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("it's a $store *");
        let dir = root.join("orders/backups");
        fs::create_dir_all(&dir).unwrap();
        for id in [FIRST, SECOND, KEPT] {
            fs::write(dir.join(format!("{id}.1-9f3c1a7e.json")), "").unwrap();
        }

        let command = command_for(root.to_str().unwrap());
        let status = Command::new("sh").args(["-c", &command]).status().unwrap();
        assert!(status.success(), "{command}");

        let entries = fs::read_dir(&dir).unwrap();
        let left: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        assert_eq!(left, [dir.join(format!("{KEPT}.1-9f3c1a7e.json"))]);
    }

    #[test]
    fn each_kind_of_bucket_gets_the_command_of_its_vendor() {
        assert_eq!(
            command_for("s3://b/team/?endpoint=https://s3.example.com&region=eu1"),
            format!(
                "aws s3 rm s3://b/team/orders/backups/ --recursive --exclude '*' --include '{FIRST}.*' \
                 --include '{SECOND}.*' --endpoint-url https://s3.example.com --region eu1"
            )
        );
        assert_eq!(
            command_for("gs://b"),
            format!(
                "gcloud storage rm 'gs://b/orders/backups/{FIRST}.*' 'gs://b/orders/backups/{SECOND}.*'"
            )
        );

        let az = |id| {
            format!(
                "az storage blob delete-batch --source b --pattern 'team/orders/backups/{id}.*' \
                 --account-name acme"
            )
        };
        assert_eq!(
            command_for("az://b/team?account=acme"),
            format!("{} && {}", az(FIRST), az(SECOND))
        );
    }

    fn command_for(url: &str) -> String {
        let url = StoreUrl::parse(url).unwrap();
        let ids = [FIRST, SECOND].map(|id| id.parse().unwrap());
        of(url.location(), "orders", &ids).unwrap()
    }
}
