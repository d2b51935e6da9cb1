"""What a paper shows of a run: which methods, in which order, under which titles and with which citations."""

import re
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from oasis.benchmark.experiment.record import RecordedRow, RunRecord, key_of_entry
from oasis.benchmark.leaderboard import paper_table
from oasis.benchmark.leaderboard.cells import REPORTED, BoardTable
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.benchmark.leaderboard.reported_rows import ReportedRow
from oasis.benchmark.leaderboard.rows import Rows
from oasis.benchmark.request import BenchRequest
from oasis.core.runs.formatting import list_names
from oasis.errors import UserError, suggest_word


@dataclass(frozen=True, eq=False)
class Selection:
    """The rows of a run as its experiment lists them now, which may have been edited since.

    Attributes:
        request: The experiment as its file has it.
        record: The record of the run.
        reported: The results from other papers.
    """

    request: BenchRequest
    record: RunRecord
    reported: Sequence[ReportedRow] = ()

    @cached_property
    def rows(self) -> list[RecordedRow]:
        """The rows of the methods that the experiment has, in its order, with its titles and citations."""
        if not (self.request.methods and self.record.entries):
            return list(self.record.rows)
        rows = []
        for entry, index in zip(self.request.methods, self._recorded_indices(), strict=True):
            own = [row for row in self.record.rows if row.entry == index]
            earlier = self.record.entries[index][1]
            if entry.title not in ("", earlier):
                own = list(_retitled(own, earlier, entry.title))
            rows += [replace(row, cite=entry.cite) for row in own]
        return [*rows, *(row for row in self.record.rows if row.entry is None)]

    def entry_of(self, row: RecordedRow) -> int | None:
        """Return the index of a row's method in the experiment, or None if it has none."""
        if row.entry is None or not (self.request.methods and self.record.entries):
            return None
        return self._recorded_indices().index(row.entry)

    def _recorded_indices(self) -> list[int]:
        """Return where the record has each method. Titles tell apart only those that are otherwise the same."""
        wanted = [[key_of_entry(entry), entry.title] for entry in self.request.methods]
        recorded = list(map(list, self.record.entries))
        free = [index for index, entry in enumerate(recorded) if entry not in wanted]
        indices = []
        for (key, title), entry in zip(wanted, self.request.methods, strict=True):
            same = [recorded.index([key, title])] if [key, title] in recorded else []
            index = next(iter(same or [index for index in free if recorded[index][0] == key]), None)
            if index is None or index in indices:
                raise UserError(
                    f"{title or entry.source} has not run as the experiment now describes it; run `oasis bench "
                    "--config` with this file, which computes only what is missing"
                )
            free = [other for other in free if other != index]
            indices.append(index)
        return indices

    def with_titles(self, stored: Rows) -> Rows:
        """Return results with the titles that were edited in the experiment. Its notes follow these and the cards."""
        generated = {row.name: row.title for row in self.record.rows}
        edited = (row for row in self.rows if row.title != generated[row.name] and row.name in stored.cards)
        cards = stored.cards | {row.name: replace(stored.cards[row.name], title=row.title) for row in edited}
        changed = {name for name in generated.keys() & cards.keys() if cards[name].title != generated[name]}
        if not changed:
            return stored
        conditions = dict(stored.conditions)
        for file, name in stored.scores[["file", "method"]].drop_duplicates().to_numpy():
            if name in changed:
                conditions[file] = _with_title(conditions[file], generated[name], cards[name].title)
        return replace(stored, cards=cards, conditions=conditions)

    def chosen(
        self, titles: Sequence[str], where: str, shown: Mapping[str, str] | None = None
    ) -> tuple[list[RecordedRow], list[ReportedRow]]:
        """Return the measured and the reported methods with some titles, or without any the default ones.

        The title of a method stands for all its rows. `shown` has the titles of the cards, which may be edited too.

        Raises:
            UserError: If a title is unknown. `where` is the key of the experiment that has it.
        """
        if not titles:
            return [row for row in self.rows if row.is_shown], list(self.reported)
        measured: dict[str, RecordedRow] = {}
        reported: list[ReportedRow] = []
        for title in dict.fromkeys(titles):
            rows = [row for row in self.rows if title in (row.title, (shown or {}).get(row.name), row.name)]
            rows = rows or [row for row in self.rows if row.base_title == title and row.is_shown]
            others = [row for row in self.reported if title in (row.method, row.method + REPORTED)]
            if not (rows or others):
                known = [*(row.title for row in self.rows if not row.control_of), *(r.method for r in self.reported)]
                raise UserError(
                    f"{where} has the method {title!r}, which the experiment lacks{suggest_word(title, known)}; "
                    f"choose from: {'; '.join(dict.fromkeys(known))}"
                )
            measured |= {row.name: row for row in rows}
            reported += others
        return list(measured.values()), reported

    def check(self, shown: Mapping[str, str] | None = None) -> None:
        """Raise UserError if a table or the figures name an unknown method. Warn of reported ones in no table."""
        left_out = dict.fromkeys(row.method for row in self.reported)
        for name, style in self.request.tables.by_name.items():
            _, reported = self.chosen(style.methods, f"tables.{name}", shown)
            for row in reported if style.methods or name == "main" else ():
                left_out.pop(row.method, None)
        self.chosen(self.request.figures.methods, "figures", shown)
        if left_out:
            advice = "add them to tables.main.methods"
            warnings.warn(
                f"the reported results of {list_names(list(left_out))} are in no table; {advice}", stacklevel=2
            )


def _retitled(rows: Sequence[RecordedRow], earlier: str, title: str) -> Iterator[RecordedRow]:
    """Yield the rows of a method under a new title. What tells them apart stays."""
    asked = [row for row in rows if row.is_shown]
    for row in rows:
        if len(asked) == 1 and not asked[0].setting and row.title.startswith(asked[0].title):
            rest = row.title.removeprefix(asked[0].title)
        else:
            rest = row.title.removeprefix(earlier or row.base_title)
        yield replace(row, title=title + rest, base_title=title)


def _with_title(stated: Conditions, earlier: str, title: str) -> Conditions:
    mention = re.compile(rf"(?:^|(?<= of )){re.escape(earlier)}(?!\w)")

    def renamed(texts: Sequence[str]) -> tuple[str, ...]:
        return tuple(mention.sub(lambda _: title, text, count=1) for text in texts)

    return replace(stated, warnings=renamed(stated.warnings), caveats=renamed(stated.caveats))


@dataclass(frozen=True, eq=False)
class Paper:
    """A selection with its results.

    Attributes:
        selection: The methods and the reported results.
        stored: All results of the folder, as `Selection.with_titles` returns them.
    """

    selection: Selection
    stored: Rows
    _boards: dict[object, list[BoardTable]] = field(default_factory=dict)

    @property
    def request(self) -> BenchRequest:
        """The experiment as its file has it."""
        return self.selection.request

    @cached_property
    def rows(self) -> Rows:
        """The results of the run."""
        record = self.selection.record
        of_run = self.stored.of_run(record.metrics, is_timed=record.is_timed)
        return of_run.of_methods({row.name for row in self.selection.rows})

    @cached_property
    def titles(self) -> dict[str, str]:
        """The title of each row, by its name."""
        return {name: card.title for name, card in self.stored.cards.items()}

    @cached_property
    def citations(self) -> dict[str, str]:
        """The BibTeX keys by the titles of the lines."""
        measured = {self.titles.get(row.name, row.title): row.cite for row in self.selection.rows if row.cite}
        return measured | {row.method + REPORTED: row.cite for row in self.selection.reported if row.cite}

    def chosen(self, titles: Sequence[str], where: str) -> tuple[list[RecordedRow], list[ReportedRow]]:
        """Return `Selection.chosen`; without titles, the methods of the main table."""
        if not titles:
            titles, where = self.request.tables.main.methods, "tables.main"
        return self.selection.chosen(titles, where, self.titles)

    def boards(self, rows: Sequence[RecordedRow], reported: Sequence[ReportedRow] = ()) -> list[BoardTable]:
        """Return the table of each dataset, in which only these methods compete."""
        order = tuple(row.name for row in rows)
        key = order, tuple(map(id, reported))
        if key not in self._boards:
            self._boards[key] = paper_table.paper_tables(self.rows.of_methods(order), order=order, reported=reported)
        return self._boards[key]

    @property
    def main_boards(self) -> list[BoardTable]:
        """The tables of the datasets with the methods of the main table."""
        return self.boards(*self.chosen((), ""))

    def label(self, table: str) -> str:
        """Return the LaTeX label of a table, by its name."""
        return self.request.tables.by_name[table].label or f"tab:{self.request.name}-{table}"
