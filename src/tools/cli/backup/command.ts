/**
 * `headrace backup` creates a complete copy of an app's databases while the app is running. All of the app's databases
 * must be SQLite files.
 */
import { existsSync, readdirSync } from 'node:fs'
import { constants, getPriority, setPriority } from 'node:os'
import type { Command } from 'commander'
import { formatBytes, pluralize } from '../../../std/text/format.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { CliError, exitCodes, exitCodesHelp } from '../shell/exit-codes.ts'
import { dataOption } from '../shell/flags.ts'
import { findHomeFiles } from '../shell/home-reader.ts'
import { withCopyProgress } from '../shell/progress.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'
import { shellOperand } from '../../../std/text/shell-quoting.ts'

const help = `
Copies all of the app's SQLite files, including home, into a new directory as
one consistent backup, and verifies the copy. Progress is printed to stderr.

The app can keep running and applying commands. During the backup its disk is
busier, and its WAL files grow until the copy is complete.

The backup of an app with partitions has all of them, from the same moment.
Commands wait while that moment is fixed, but not during the copy.

Run the backup as the user that runs the app. Only that user can read the copy.
A killed backup leaves a directory FOLDER.unfinished-…, which you can delete.

Examples:
  headrace backup backups/monday
  headrace backup backups/$(date +%F) --data /var/lib/shop
${exitCodesHelp}`

export function addBackup(program: Command): void {
  program
    .command('backup')
    .description("make a consistent copy of an app's SQLite files while the app runs")
    .argument('<folder>', 'a new directory for the backup')
    .addOption(dataOption("the app's data directory, or its home file"))
    .option('--json', 'print a summary of the backup as one JSON object')
    .addHelpText('after', help)
    .action(
      wrapAction<{ readonly data: string }>(async ({ terminal, options, args: [folder = ''] }) => backUp(terminal, options.data, folder)),
    )
}

async function backUp(terminal: Terminal, dataDir: string, folder: string): Promise<number> {
  if (existsSync(folder) && readdirSync(folder).length > 0)
    throw new CliError(exitCodes.usage, 'folder-taken', `The folder ${folder} is not empty.`, 'Give each backup a folder of its own.')
  const homes = await findHomeFiles(dataDir)
  const home = homes[0] as string
  const { copyPartitions } = await import('../../../home/sqlite/backup/partitions.ts')
  const { copyApp, locationsOf } = await import('../../../home/sqlite/backup/backup.ts')
  const servers = locationsOf(home).flatMap(({ name, file }) => (file === null ? [name] : []))
  if (servers.length > 0)
    throw new CliError(
      exitCodes.failed,
      'backup-incomplete',
      `The app has databases on servers (${servers.join(', ')}), so a copy of its files would not be a consistent backup.`,
      'Stop the app, copy its files and back up its servers, then start it again.',
    )
  const { files, counts, queue } = await withCopyProgress(terminal, (onProgress) => {
    let homesLeft = homes.length
    const report: typeof onProgress = (progress) => {
      if (progress.phase === 'completing' && --homesLeft === 0) lowerProcessPriority()
      onProgress(progress)
    }
    return homes.length === 1 ? copyApp(home, folder, report) : copyPartitions(homes, folder, report)
  })
  const { outcomes, waiting, dead } = counts
  terminal.printJson({ folder, files, outcomes, waiting, dead, queue })
  for (const line of formatTable(files.map(({ name, bytes: size }) => [name, formatBytes(size)]))) terminal.print(line)
  terminal.print()
  terminal.print(
    `${terminal.style('green', 'Copied and checked')}: ${pluralize(outcomes, 'outcome')}, ${pluralize(waiting, 'waiting command')}, ${pluralize(dead, 'dead letter')}.`,
  )
  if (queue !== null) terminal.note(`The backup does not include the commands waiting in the queue (${queue}).`)
  terminal.print(`Restore it with: headrace restore ${shellOperand(folder)}`)
  return exitCodes.ok
}

/**
 * Computing checksums and verifying the copy would take two cores away from the app. Call this only after the copying,
 * because copying mostly waits for the disk, and the WAL files grow until it finishes.
 */
function lowerProcessPriority(): void {
  try {
    setPriority(Math.max(getPriority(), constants.priority.PRIORITY_BELOW_NORMAL))
  } catch {
    // A sandbox may forbid changing the priority of this process. This does not affect the backup.
  }
}
