/** Defines `headrace restore`, which restores an app's files from a backup. The app must be stopped. */
import { existsSync } from 'node:fs'
import type { Command } from 'commander'
import { pluralize } from '../../../std/text/format.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { CliError, exitCodes, exitCodesHelp } from '../shell/exit-codes.ts'
import { dataOption } from '../shell/flags.ts'
import { withCopyProgress } from '../shell/progress.ts'
import { requireReadable, requireReadableData } from '../shell/file-permissions.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

interface Options {
  readonly data: string
  readonly replace?: boolean
}

const help = `
Verifies the backup, then copies its files to the app's locations. The app must
be stopped. If the app's files exist, the restore is refused unless you pass
--replace. --replace deletes these files, and everything that was written after
the backup is lost. Copy the files elsewhere first.

A killed restore leaves either the old files or the new files, never a mix. The
next start or the next restore finishes the interrupted work. An app with
partitions refuses to start until you have run the restore again.

Examples:
  headrace restore backups/monday
  headrace restore backups/monday --data /tmp/trial
  headrace restore backups/monday --replace
${exitCodesHelp}`

export function addRestore(program: Command): void {
  program
    .command('restore')
    .description('verify a backup and restore it')
    .argument('<folder>', 'a directory created by headrace backup')
    .addOption(dataOption("the app's data directory, into which home is restored"))
    .option('--replace', "delete the app's existing files")
    .option('--json', 'print a summary of the restore as one JSON object')
    .addHelpText('after', help)
    .action(wrapAction<Options>(async ({ terminal, options, args: [folder = ''] }) => restore(terminal, options, folder)))
}

async function restore(terminal: Terminal, { data, replace }: Options, folder: string): Promise<number> {
  const { restoreApp } = await import('../../../home/sqlite/backup/restore.ts')
  const { homesOfCopy, restorePartitions } = await import('../../../home/sqlite/backup/partitions.ts')
  requireReadableData(folder)
  requireReadable(data)
  const homes = homesOfCopy(folder, data)
  const files = homes.flat()
  const existingFiles = files.filter(({ path }) => existsSync(path) || existsSync(`${path}-wal`)).map(({ path }) => path)
  if (existingFiles.length > 0 && replace !== true)
    throw new CliError(
      exitCodes.usage,
      'files-taken',
      `These files already exist: ${existingFiles.join(', ')}. Nothing was changed.`,
      'Copy them elsewhere and pass --replace, which deletes them. Or pass --data with another folder.',
    )
  const { outcomes, waiting, dead, followUps } = await withCopyProgress(terminal, (onProgress) =>
    homes.length === 1 ? restoreApp(files, onProgress) : restorePartitions(homes, folder, data, onProgress),
  )
  terminal.printJson({ files: files.map(({ name, path }) => ({ name, path })), outcomes, waiting, dead, followUps })
  for (const line of formatTable(files.map(({ name, path }) => [name, path]))) terminal.print(line)
  terminal.print()
  terminal.print(
    `${terminal.style('green', 'Restored')}: ${pluralize(outcomes, 'outcome')}, ${pluralize(waiting, 'waiting command')}, ${pluralize(dead, 'dead letter')}. Start the app now.`,
  )
  terminal.print('Then have callers resend their commands since the backup, with the same ids.')
  if (followUps > 0) {
    terminal.print()
    terminal.print(`The backup has ${pluralize(followUps, 'follow-up')}. In a restored app, perform stays paused.`)
    terminal.print('If this is the live app, start it and run: headrace scheduled allow-perform')
  }
  return exitCodes.ok
}
