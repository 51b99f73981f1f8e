//! Reads the raw benchmark results, which are files of JSON lines.

use std::{collections::BTreeSet, fs, path::Path};

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::samples::Sample;

/// One line of a results file.
#[derive(Debug)]
pub(super) struct Row {
    /// The name of the file, without its extension.
    part: String,
    value: Value,
}

/// Reads every `.jsonl` file in `folder`, in name order.
///
/// # Errors
/// If a file cannot be read or a line is invalid. The error names the file and the line.
pub(super) fn read(folder: &Path) -> Result<Vec<Row>, String> {
    let entries = fs::read_dir(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let files: BTreeSet<_> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .collect();
    let mut rows = Vec::new();
    for file in files.iter().filter(|file| {
        file.extension()
            .is_some_and(|extension| extension == "jsonl")
    }) {
        let text =
            fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
        let part = file.file_stem().unwrap_or_default().to_string_lossy();
        for (number, line) in (1..).zip(text.lines()) {
            let row = Row::parse(&part, line).map_err(|problem| {
                format!(
                    "{}, line {number}: {problem}; correct or remove the line",
                    file.display()
                )
            })?;
            rows.push(row);
        }
    }
    Ok(rows)
}

impl Row {
    fn parse(part: &str, line: &str) -> Result<Self, String> {
        let value: Value = serde_json::from_str(line)
            .map_err(|error| format!("invalid JSON `{line}` ({error})"))?;
        if let Some(key) = ["suite", "scenario"]
            .into_iter()
            .find(|key| !value[key].is_string())
        {
            return Err(format!("missing `{key}`"));
        }
        if !value["n"].is_u64() {
            return Err("missing member count `n`".to_owned());
        }
        Ok(Self {
            part: part.to_owned(),
            value,
        })
    }

    /// Returns the part of `benches/measure` that has measured the row.
    pub(super) fn part(&self) -> &str {
        &self.part
    }

    /// Decodes a field.
    ///
    /// # Errors
    /// If it is missing or has another type. The error names the file.
    pub(super) fn field<T: DeserializeOwned>(&self, key: &str) -> Result<T, String> {
        T::deserialize(&self.value[key])
            .map_err(|error| format!("{}.jsonl: invalid `{key}`: {error}", self.part))
    }

    /// Returns true if the row belongs to this suite and scenario.
    pub(super) fn is(&self, suite: &str, scenario: &str) -> bool {
        self.value["suite"] == suite && self.value["scenario"] == scenario
    }

    /// Returns a string field, or an empty string if it is missing.
    pub(super) fn text(&self, key: &str) -> &str {
        self.value[key].as_str().unwrap_or_default()
    }

    /// Returns the cluster size.
    pub(super) fn members(&self) -> u64 {
        self.value["n"].as_u64().unwrap_or_default()
    }

    /// Returns the agent that was measured. The default is chronik-agent.
    pub(super) fn agent(&self) -> &str {
        self.value["agent"].as_str().unwrap_or("chronik")
    }

    /// Returns the number at a JSON pointer such as `/rss_kB/median`.
    pub(super) fn number(&self, pointer: &str) -> Option<f64> {
        self.value.pointer(pointer)?.as_f64()
    }

    /// Returns the value at `pointer` in each repetition or, if the repetitions have none, in the row itself.
    /// Null means that the measurement was stopped after `cap_s` seconds.
    pub(super) fn samples(&self, pointer: &str) -> Vec<Sample> {
        let censored = self.number("/cap_s").map(|value| Sample {
            value,
            censored: true,
        });
        let sample = |run: &Value| {
            let value = run.pointer(pointer)?;
            if value.is_null() {
                censored
            } else {
                value.as_f64().map(Sample::exact)
            }
        };
        let samples: Vec<_> = self.value["reps"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(sample)
            .collect();
        if samples.is_empty() {
            Vec::from_iter(sample(&self.value))
        } else {
            samples
        }
    }

    /// Describes the machine.
    pub(super) fn machine(&self) -> Option<String> {
        let machine = &self.value["machine"];
        let cpu = machine["cpu"].as_str()?;
        let cores = &machine["cores"];
        let memory = machine["memory_gib"].as_f64()?;
        let kernel = machine["kernel"].as_str()?.split('-').next()?;

        Some(format!(
            "{cpu}, {cores} cores, {memory:.0} GiB, Linux {kernel}"
        ))
    }

    /// Returns the machine's short name, which is the maker of its processor.
    pub(super) fn machine_name(&self) -> Option<&str> {
        self.value["machine"]["cpu"]
            .as_str()?
            .split([' ', '('])
            .next()
    }
}
