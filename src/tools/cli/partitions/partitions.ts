/** Implements `headrace partitions show` and `headrace partitions set`. */
import type { Definition } from '../../../app/definition.ts'
import { checkPartitionable, sharesTables, shardsOf } from '../../../app/partitioning.ts'
import type { ParticipantHandle } from '../../../databases/participant-contract.ts'
import { describeRoot, type Root, readRoot, withRoot } from '../../../home/postgres/partition-layout.ts'
import { readSealedHomes } from '../../../home/postgres/sealed-outcomes.ts'
import { outcomeCountOf } from '../../../home/postgres/table-rotation.ts'
import { refusal } from '../../../home/resize/row-copier.ts'
import { schemasOf } from '../../../home/resize/replace-homes.ts'
import { planResize, resize } from '../../../home/resize/resize.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { confirmAction } from '../shell/confirm.ts'
import { resolveDatabases, selectParticipants } from '../shell/database-arguments.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'
import { resizeTargetOf } from './resize-target.ts'

export interface PartitionFlags {
  readonly url?: readonly string[]
  readonly yes?: boolean
}

/** The errors that mean that the change was refused, and not that the database is unavailable. */
const refusalCodes: ReadonlySet<string> = new Set(['resize-refused', 'partitions-differ', 'database-unfit'])

const shardsAreFixed = 'The number of shards is fixed. To add capacity, move whole shards to other servers.'

async function withApp(
  file: string | undefined,
  { url }: PartitionFlags,
  use: (definition: Definition, root: Root) => Promise<number>,
): Promise<number> {
  const { app, participants } = await resolveDatabases(file ?? 'app.ts', url)
  if (app === null) throw new CliError(exitCodes.usage, 'app-missing', `${file} exports no app.`, 'Add export default defineApp({ … }).')
  const { definition } = app
  const { databases, name } = definition
  try {
    if (shardsOf(databases) !== undefined) throw refusal(`The app has one partition for each of its urls. ${shardsAreFixed}`)
    if (!sharesTables(databases))
      throw refusal(
        'This command needs an app whose database is PostgreSQL. With SQLite, each partition has its own file, and their number is fixed. Set partitions in a new app, with a new data directory.',
      )
    const names = databases.flatMap((each) => (each.engine === 'postgres' ? [each.name] : []))
    const other = participants.find((each) => !databases.some((own) => own.name === each.name))
    if (other !== undefined) throw usageError(`The app has no database '${other.name}'.`, `Use --url ${names[0]}=…`)
    // Several names may refer to the database. A name that --url has replaced comes first.
    const handles = selectParticipants(participants, names)
    const root = await readRoot(handles.find((each) => !databases.includes(each)) ?? (handles[0] as ParticipantHandle), undefined, name)
    if (root.layout !== 'unpartitioned' && root.layout?.shard !== undefined)
      throw refusal(`${describeRoot(root)} is a shard. ${shardsAreFixed}`)
    return await use(definition, root)
  } catch (error) {
    throw HeadraceError.is(error) && refusalCodes.has(error.code) ? new CliError(exitCodes.failed, error.code, error.message) : error
  }
}

export function show(terminal: Terminal, flags: PartitionFlags, file: string | undefined): Promise<number> {
  return withApp(file, flags, async ({ name: app }, { handle, layout }) => {
    if (layout === null || layout === 'unpartitioned') {
      terminal.printJson({ app, count: layout === null ? 0 : 1, generation: 0, schemas: [], rules: {}, earlierCounts: [], sealed: [] })
      terminal.print(layout === null ? `${app} has no home in this database.` : `${app} has no partitions.`)
      return exitCodes.ok
    }
    const { count, generation, rules, earlierCounts, sealedSchemas } = layout
    const homes = await withRoot(handle, app, (root) => readSealedHomes(root, sealedSchemas))
    const outcomes = new Map(homes.map(({ schema, rotation }) => [schema, outcomeCountOf(rotation)]))
    const sealed = sealedSchemas.map((schema) => ({ schema, outcomes: outcomes.get(schema) ?? 0 }))
    const schemas = schemasOf(layout)
    terminal.printJson({ app, count, generation, schemas, rules, earlierCounts, sealed })
    terminal.print(`${app} has ${partitionsText(count)}, in generation ${generation}.`)
    const rows = [
      ...schemas.map((schema, index) => [`partition ${index}`, schema, '']),
      ...sealed.map((each) => ['sealed', each.schema, `outcomes: ${each.outcomes}`]),
      ...Object.entries(rules).map(([command, rule]) => ['command', command, `by ${rule}`]),
    ]
    for (const line of formatTable(rows)) terminal.print(line)
    return exitCodes.ok
  })
}

export function set(terminal: Terminal, flags: PartitionFlags, count: number, file: string | undefined): Promise<number> {
  return withApp(file, flags, async (definition, root) => {
    const { name: app } = definition
    checkPartitionable(definition)
    const plan = await planResize(root, app, resizeTargetOf(definition, count))
    if (plan === null) {
      terminal.printJson({ app, count, before: count, changed: false })
      terminal.print(`${app} already has ${partitionsText(count)}. Nothing was changed.`)
      return exitCodes.ok
    }
    const before = plan.schemas.length
    const action = `Seal the ${before === 1 ? 'home' : `${before} homes`} of ${app}, and go on with ${partitionsText(count)}`
    if (!(await confirmAction(terminal, { action, yes: flags.yes }))) return exitCodes.failed
    const moved = await resize(root.handle, plan)
    terminal.printJson({ app, count, before, changed: true, generation: plan.after.generation, moved })
    terminal.print(`${app} now has ${partitionsText(count)}. Running nodes follow by themselves.`)
    terminal.print(
      `Moved: waiting commands ${moved.commands}, follow-ups ${moved.followUps}, dead letters ${moved.deadLetters}, dead events ${moved.deadEvents}.`,
    )
    if (definition.partitions !== count) terminal.note(`Set partitions: ${count} in the app's file with the next deployment.`)
    return exitCodes.ok
  })
}

const partitionsText = (count: number): string => (count === 1 ? '1 partition' : `${count} partitions`)
