//! Tabulates the costs of the agent's interfaces, with the worst gap first.

use serde::Deserialize;

use super::{
    raw::Row,
    samples::format_number,
    tables::{line, table},
};

/// One measurement among one number of members.
#[derive(Deserialize)]
struct Cost {
    case: String,
    unit: String,
    value: f64,
    /// What the case is compared with.
    reference: Option<String>,
    reference_value: Option<f64>,
}

/// The costs of one case, from the smallest fleet to the largest.
struct Series<'a>(Vec<Option<&'a Cost>>);

/// Returns the table, with a column for each fleet size.
///
/// # Errors
/// If a result has no valid list of cases.
pub(super) fn costs(rows: &[Row]) -> Result<String, String> {
    let mut runs = Vec::from_iter(rows.iter().filter(|row| row.is("peers", "interfaces")));
    runs.sort_by_key(|row| row.members());
    let fleets: Vec<Vec<Cost>> = runs
        .iter()
        .map(|row| row.field("cases"))
        .collect::<Result<_, _>>()?;
    let Some(smallest) = fleets.first() else {
        return Ok("`benches/measure interfaces` has not been run.".to_owned());
    };

    let mut cases = Vec::from_iter(
        smallest
            .iter()
            .map(|cost| (cost, Series::of(cost, &fleets))),
    );
    cases.sort_by(|(_, a), (_, b)| {
        let by_gap = descending(a.gap(), b.gap());
        by_gap.then(descending(a.growth(), b.growth()))
    });

    let mut columns = vec!["Case".to_owned()];
    columns.extend(runs.iter().map(|row| format!("{} members", row.members())));
    columns.extend(["Gap", "Growth"].map(str::to_owned));

    let lines = cases
        .iter()
        .map(|(cost, series)| line(&cost.label(), series.cells()));
    Ok(table(
        &Vec::from_iter(columns.iter().map(String::as_str)),
        lines,
    ))
}

impl Cost {
    fn label(&self) -> String {
        match self.unit.as_str() {
            "ms" => self.case.clone(),
            unit => format!("{} ({unit})", self.case),
        }
    }

    fn cell(&self) -> String {
        let value = format_number(self.value);
        match self.reference.as_ref().zip(self.reference_value) {
            Some((name, other)) => format!("{value} ({name} {})", format_number(other)),
            None => value,
        }
    }
}

impl<'a> Series<'a> {
    fn of(cost: &Cost, fleets: &'a [Vec<Cost>]) -> Self {
        let find = |fleet: &'a Vec<Cost>| fleet.iter().find(|other| other.case == cost.case);
        Self(fleets.iter().map(find).collect())
    }

    /// Returns the ratio to the reference in the largest fleet that has one.
    fn gap(&self) -> Option<f64> {
        let mut costs = self.0.iter().flatten();
        let cost = costs.rfind(|cost| cost.reference.is_some())?;
        ratio(cost.value, cost.reference_value?)
    }

    /// Returns the ratio of the largest fleet's cost to that of the next smaller one.
    fn growth(&self) -> Option<f64> {
        let [smaller, larger] = *self.0.last_chunk()?;
        ratio(larger?.value, smaller?.value)
    }

    fn cells(&self) -> impl Iterator<Item = String> {
        let costs = self.0.iter().map(|cost| cost.map(Cost::cell));
        let ratios = [self.gap(), self.growth()].map(|ratio| ratio.map(format_number));
        costs
            .chain(ratios)
            .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }
}

fn ratio(value: f64, divisor: f64) -> Option<f64> {
    (divisor > 0.0).then(|| value / divisor)
}

/// Orders the largest value first, and a missing one last.
fn descending(a: Option<f64>, b: Option<f64>) -> std::cmp::Ordering {
    b.unwrap_or(-1.0).total_cmp(&a.unwrap_or(-1.0))
}
