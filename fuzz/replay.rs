//! Runs fuzz targets as ordinary tests, on each target's corpus and on random mutations of it.

use std::{fs, time::Duration};

use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};

/// Number of mutated inputs per target: enough to catch regressions. Finding new bugs is left to the fuzzer.
const MUTATED_INPUTS: usize = 2_000;
/// Maximum length of a mutated input.
const MAX_INPUT_LEN: usize = 4096;
/// Time limit for one input. The fuzzer allows one second; a debug build on a busy machine needs more.
const MAX_RUN_TIME: Duration = Duration::from_secs(2);

/// Prints the input on which a target panicked.
struct PanicInputPrinter<'a> {
    target: &'a str,
    input: &'a [u8],
}

impl Drop for PanicInputPrinter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let hex: String = self
                .input
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect();
            println!("{} panicked on input {hex}", self.target);
        }
    }
}

/// Runs `target` on the corpus called `name`, and on mutations of it.
#[expect(
    clippy::disallowed_methods,
    reason = "slow inputs are measured in real time"
)]
pub(crate) fn replay(name: &str, target: fn(&[u8])) {
    let run = |input: &[u8]| {
        let running = PanicInputPrinter {
            target: name,
            input,
        };
        let start = std::time::Instant::now();
        target(input);
        assert!(
            start.elapsed() < MAX_RUN_TIME,
            "{name} took {:?}",
            start.elapsed()
        );
        drop(running);
    };
    let corpus = read_corpus(name);
    assert!(!corpus.is_empty(), "fuzz/corpus/{name} is empty");
    corpus.iter().for_each(|input| run(input));
    let seed = 20_261_125;
    println!(
        "{name}: {} inputs, {MUTATED_INPUTS} more from seed {seed}",
        corpus.len()
    );
    let mut rng = StdRng::seed_from_u64(seed);
    (0..MUTATED_INPUTS).for_each(|_| run(&mutate_input(&corpus, &mut rng)));
}

fn read_corpus(name: &str) -> Vec<Vec<u8>> {
    let root = fs::canonicalize(".").unwrap();
    let mut folders = root
        .ancestors()
        .map(|place| place.join("fuzz/corpus").join(name));
    let folder = folders
        .find(|folder| folder.is_dir())
        .unwrap_or_else(|| panic!("no fuzz/corpus/{name}"));
    let mut paths: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Returns a random corpus input with bytes changed or inserted, truncated, or spliced with another input.
fn mutate_input(corpus: &[Vec<u8>], rng: &mut StdRng) -> Vec<u8> {
    let mut input = corpus[rng.random_range(0..corpus.len())].clone();
    for _ in 0..rng.random_range(1..6) {
        let at = rng.random_range(0..=input.len());
        let byte = *[0, 1, 0x7f, 0x80, 0xff, rng.next_u32() as u8]
            .get(rng.random_range(0..6))
            .unwrap();
        match rng.random_range(0..5) {
            0 => input.truncate(at),
            1 if at < input.len() => input[at] = byte,
            2 if at < input.len() => input[at] ^= 1 << rng.random_range(0..8),
            3 => input.insert(at, byte),
            _ => {
                let other = &corpus[rng.random_range(0..corpus.len())];
                let from = rng.random_range(0..=other.len());
                input.truncate(at);
                input.extend(&other[from..]);
            }
        }
    }
    input.truncate(MAX_INPUT_LEN);
    input
}
