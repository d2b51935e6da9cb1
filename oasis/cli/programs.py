"""Run a program outside the package, such as those in benchmarks/, with the parser and the errors of a command."""

from collections.abc import Callable, Collection

from oasis.cli.failures import exit_status
from oasis.cli.options import check_result_file
from oasis.cli.parser import Parser
from oasis.core.files.dataframes import read_csv


def run_script(doc: str, run: Callable[..., int | None], columns: Collection[str] = (), **values: object) -> int:
    """Run a script and return its exit status.

    `doc` ends with its arguments, as `Parser.add_usage` reads them, below "Arguments:"; `run` gets each by its name.
    `values` fill the placeholders in braces. With `columns`, a file that --csv names and that lacks one
    of them is somebody else's, and refused.
    """
    description, _, usage = doc.partition("\nArguments:\n")
    parser = Parser(description=description)
    parser.add_usage(usage.format(**values))

    def run_with_arguments() -> int | None:
        arguments = vars(parser.parse_args())
        if columns and arguments["csv"]:
            check_result_file(arguments["csv"], lambda path: read_csv(path, usecols=columns))
        return run(**arguments)

    return exit_status(run_with_arguments)
