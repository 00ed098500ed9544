/** `headrace new shop`: makes a small project that runs. */
import { type Command, Option } from 'commander'
import { act } from '../action.ts'
import { exitCodesHelp } from '../exit.ts'
import type { ProjectFlags } from '../project.ts'

const help = `
The project has an app with two commands and a query, a test, tsconfig.json and
scripts. The folder must be new or empty.

A Headrace that came from a clone or a packed file puts a packed copy of itself
into the project, and the project depends on that file.

Examples:
  headrace new shop
  headrace new shop --database postgres
  headrace new shop --no-install         for pnpm, yarn or Bun
${exitCodesHelp}`

export function addNew(program: Command): void {
  program
    .command('new')
    .description('make a small project that runs')
    .argument('<folder>', 'where; its name is that of the app')
    .addOption(new Option('--database <kind>', 'where the data is').choices(['sqlite', 'postgres']).default('sqlite'))
    .option('--no-install', 'only write the files')
    .option('--json', 'what was made, as one JSON object')
    .addHelpText('after', help)
    .action(
      act<ProjectFlags>(async ({ terminal, options, words }) => (await import('../project.ts')).make(terminal, options, words[0] ?? '')),
    )
}
