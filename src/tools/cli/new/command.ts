/** Defines `headrace new`, which creates a small working project. */
import { type Command, Option } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import type { ProjectFlags } from './project.ts'

const help = `
The project contains an app with two commands and a query, a test, tsconfig.json
and scripts. The directory must be new or empty.

If you installed Headrace from a clone or a tarball, a tarball of Headrace is
put into the project, and the project depends on that file.

Examples:
  headrace new shop
  headrace new shop --database postgres
  headrace new shop --no-install         for pnpm, yarn or Bun
${exitCodesHelp}`

export function addNew(program: Command): void {
  program
    .command('new')
    .description('create a small working project')
    .argument('<folder>', "the project directory; its name becomes the app's name")
    .addOption(new Option('--database <kind>', 'the database that stores the data').choices(['sqlite', 'postgres']).default('sqlite'))
    .option('--no-install', 'write the files without installing packages')
    .option('--json', 'print a summary of the project as one JSON object')
    .addHelpText('after', help)
    .action(
      wrapAction<ProjectFlags>(async ({ terminal, options, args }) =>
        (await import('./project.ts')).createProject(terminal, options, args[0] ?? ''),
      ),
    )
}
