/** `headrace restore`: puts a backup back in the place of an app that does not run. */
import { existsSync } from 'node:fs'
import type { Command } from 'commander'
import { act } from '../action.ts'
import { CliError, exitCodes, exitCodesHelp } from '../exit.ts'
import { dataOption } from '../flags.ts'
import { withCopyProgress } from '../progress.ts'
import { requireReadable, requireReadableData } from '../rights.ts'
import { counted, table, type Terminal } from '../terminal.ts'

interface Options {
  readonly data: string
  readonly replace?: boolean
}

const help = `
Checks the backup, then puts its files where the app has them. The app must be
stopped. Files that are there are kept, unless you say --replace: then they are
gone, with all that was written after the backup.

A restore that is killed leaves the old files or the new ones, never some of
each: the next start, or the next restore, finishes what was begun.

Examples:
  headrace restore backups/monday
  headrace restore backups/monday --data /tmp/trial
  headrace restore backups/monday --replace
${exitCodesHelp}`

export function addRestore(program: Command): void {
  program
    .command('restore')
    .description('check a backup, and put it back')
    .argument('<folder>', 'what headrace backup has made')
    .addOption(dataOption('the data directory of the app: where its home goes'))
    .option('--replace', 'delete the files of the app that are there')
    .option('--json', 'what was restored, as one JSON object')
    .addHelpText('after', help)
    .action(act<Options>(async ({ terminal, options, words: [folder = ''] }) => restore(terminal, options, folder)))
}

async function restore(terminal: Terminal, { data, replace }: Options, folder: string): Promise<number> {
  const { filesOfCopy, restoreApp } = await import('../../home/sqlite/restore.ts')
  requireReadableData(folder)
  requireReadable(data)
  const files = filesOfCopy(folder, data)
  const taken = files.filter(({ path }) => existsSync(path) || existsSync(`${path}-wal`)).map(({ path }) => path)
  if (taken.length > 0 && replace !== true)
    throw new CliError(
      exitCodes.usage,
      'files-taken',
      `There are files already: ${taken.join(', ')}. Nothing was changed.`,
      'Give --replace to delete them, or --data with another folder.',
    )
  const { outcomes, waiting, dead } = await withCopyProgress(terminal, (onProgress) => restoreApp(files, onProgress))
  terminal.document({ files: files.map(({ name, path }) => ({ name, path })), outcomes, waiting, dead })
  for (const line of table(files.map(({ name, path }) => [name, path]))) terminal.print(line)
  terminal.print()
  terminal.print(
    `${terminal.style('green', 'Restored')}: ${counted(outcomes, 'outcome')}, ${counted(waiting, 'waiting command')}, ${counted(dead, 'dead letter')}. Start the app now.`,
  )
  return exitCodes.ok
}
