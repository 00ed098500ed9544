/** Defines `headrace version`, which prints the version information that a bug report needs. */
import type { Command } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import { version } from '../../../process/package-info.ts'
import { formatTable } from '../shell/terminal.ts'

export function addVersion(program: Command): void {
  program
    .command('version')
    .description('print the versions of Headrace, Node and SQLite')
    .option('--json', 'print the result as one JSON object')
    .action(
      wrapAction(async ({ terminal }) => {
        const { node, sqlite = 'none' } = process.versions
        const versions = { headrace: version, node, sqlite, platform: `${process.platform} ${process.arch}` }
        terminal.printJson(versions)
        for (const line of formatTable(Object.entries(versions))) terminal.print(line)
        return exitCodes.ok
      }),
    )
}
