//! Draws the demo's status table. On a terminal it is redrawn in place; otherwise each change is printed as a line.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use crate::cli::output::table;

/// One row of the demo's table, describing one agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) name: String,
    /// The state of the agent's process: running, unresponsive or exited.
    pub(crate) process: String,
    /// The number of members that the agent sees, by status.
    pub(crate) sees: String,
    /// The agent's view of the quorum.
    pub(crate) quorum: String,
    /// The state of the agent's local server, or its bootstrap decision.
    pub(crate) server: String,
}

/// The demo's display, which remembers the rows it last drew.
#[derive(Debug)]
pub(crate) struct Screen {
    output_kind: DemoOutputKind,
    /// The usage hints shown below the table.
    hints: Vec<String>,
    drawn: BTreeMap<String, Row>,
}

/// The kind of output that the demo writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DemoOutputKind {
    /// A terminal, on which rows can be redrawn in place.
    Terminal,
    /// A pipe or a file.
    Pipe,
}

impl Screen {
    /// Creates a screen that redraws in place on a terminal, and appends lines otherwise.
    pub(crate) fn new(output_kind: DemoOutputKind, hints: Vec<String>) -> Self {
        Self {
            output_kind,
            hints,
            drawn: BTreeMap::new(),
        }
    }

    /// Draws `rows` if they have changed since the last call.
    pub(crate) fn draw(&mut self, out: &mut dyn Write, rows: &[Row]) -> io::Result<()> {
        let changed: Vec<&Row> = rows
            .iter()
            .filter(|row| self.drawn.get(&row.name) != Some(row))
            .collect();
        if changed.is_empty() {
            return Ok(());
        }

        match self.output_kind {
            DemoOutputKind::Terminal => self.redraw_table(out, rows)?,
            DemoOutputKind::Pipe => self.append_changes(out, &changed)?,
        }

        self.drawn = rows
            .iter()
            .map(|row| (row.name.clone(), row.clone()))
            .collect();
        out.flush()
    }

    fn redraw_table(&self, out: &mut dyn Write, rows: &[Row]) -> io::Result<()> {
        if !self.drawn.is_empty() {
            // Move the cursor up to the previous heading and clear everything below it.
            write!(out, "\x1b[{}A\x1b[J", rows.len() + 1 + self.hints.len())?;
        }

        let heading = ["NODE", "AGENT", "MEMBERS", "QUORUM", "SERVER"].map(str::to_owned);
        let mut lines = vec![heading.to_vec()];
        lines.extend(rows.iter().map(cells));

        // Disable line wrapping: a wrapped row would make the next redraw move up too few lines.
        write!(out, "\x1b[?7l")?;
        table::write(out, &lines)?;
        self.write_hints(out)?;
        write!(out, "\x1b[?7h")
    }

    fn append_changes(&self, out: &mut dyn Write, changed: &[&Row]) -> io::Result<()> {
        if self.drawn.is_empty() {
            self.write_hints(out)?;
        }

        for row in changed {
            let Row {
                name,
                process,
                sees,
                quorum,
                server,
            } = row;
            writeln!(
                out,
                "{name} {process}; sees {sees}; quorum {quorum}; server {server}"
            )?;
        }
        Ok(())
    }

    fn write_hints(&self, out: &mut dyn Write) -> io::Result<()> {
        for hint in &self.hints {
            writeln!(out, "{hint}")?;
        }
        Ok(())
    }
}

fn cells(row: &Row) -> Vec<String> {
    let Row {
        name,
        process,
        sees,
        quorum,
        server,
    } = row.clone();
    vec![name, process, sees, quorum, server]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, sees: &str) -> Row {
        Row {
            name: name.to_owned(),
            process: "running".to_owned(),
            sees: sees.to_owned(),
            quorum: "no, 1 of 3".to_owned(),
            server: "waiting".to_owned(),
        }
    }

    #[test]
    fn prints_one_line_per_change_to_pipe() {
        let hints = vec!["q ends all".to_owned()];
        let mut screen = Screen::new(DemoOutputKind::Pipe, hints);
        let mut out = Vec::new();
        let initial = [row("a", "1 alive"), row("b", "1 alive")];
        let a_changed = [row("a", "2 alive"), row("b", "1 alive")];

        screen.draw(&mut out, &initial).unwrap();
        screen.draw(&mut out, &initial).unwrap();
        screen.draw(&mut out, &a_changed).unwrap();

        // The hint comes first. `row` sets the name and the `sees` column, and gives the others fixed values.
        let text = String::from_utf8(out).unwrap();
        let expected = concat!(
            "q ends all\n",
            "a running; sees 1 alive; quorum no, 1 of 3; server waiting\n",
            "b running; sees 1 alive; quorum no, 1 of 3; server waiting\n",
            "a running; sees 2 alive; quorum no, 1 of 3; server waiting\n",
        );
        assert_eq!(text, expected);
    }

    #[test]
    fn redraws_terminal_in_place() {
        let hints = vec!["q ends all".to_owned()];
        let mut screen = Screen::new(DemoOutputKind::Terminal, hints);
        let mut out = Vec::new();

        screen.draw(&mut out, &[row("a", "1 alive")]).unwrap();
        screen.draw(&mut out, &[row("a", "2 alive")]).unwrap();

        // A frame has the heading, the row and the hint. The second frame erases the first.
        let frame_lines = 3;
        let move_up_and_erase = format!("\x1b[{frame_lines}A\x1b[J");
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text.matches(&move_up_and_erase).count(), 1, "{text}");
        assert_eq!(text.matches('\n').count(), 2 * frame_lines);
    }
}
