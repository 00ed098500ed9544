/** Implements `headrace lock ls`, `show` and `break`. Inspecting locks never creates a file or a table. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { LockEngine } from '../../../components/lock/contract.ts'
import { breakHolders, findLock, listKeysMax, listLocks, type LockListing } from '../../../components/lock/inspect.ts'
import { formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { confirmAction } from '../shell/confirm.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { loadDriver } from '../../../components/engines/load-driver.ts'
import { parseEngineUrl } from '../../../components/engines/engine-url.ts'
import { requireTables } from '../shell/require-tables.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

export interface LockFlags {
  readonly url?: string
  readonly prefix?: string
  readonly schema?: string
}

export interface ListFlags extends LockFlags {
  readonly max: number
  readonly scan?: boolean
}

export interface BreakFlags extends LockFlags {
  readonly id?: string
  readonly yes?: boolean
}

export function list(terminal: Terminal, flags: ListFlags): Promise<number> {
  return withEngine(flags, async (engine) => {
    // Fetch one more lock than is shown, to detect whether the list is truncated.
    const found = await listLocks(engine, { max: Math.min(flags.max + 1, listKeysMax), scan: flags.scan })
    const locks = found.slice(0, flags.max)
    for (const lock of locks) terminal.printJson(lock)
    if (locks.length === 0) {
      terminal.print('No lock is held or has waiters.')
      return exitCodes.ok
    }
    const heading = ['key', 'kind', 'holder', 'token', 'lease ends in', 'waiting'].map((name) => terminal.style('dim', name))
    const rows = locks.flatMap((lock) => formatRows(terminal, lock))
    for (const line of formatTable([heading, ...rows], ['left', 'left', 'left', 'right', 'right', 'right'])) terminal.print(line)
    terminal.print()
    terminal.print(
      found.length > locks.length
        ? `${pluralize(locks.length, 'lock')} shown. Raise --max to see more.`
        : `${pluralize(locks.length, 'lock')}. headrace lock show <key> shows the details.`,
    )
    return exitCodes.ok
  })
}

/** Returns one row for each holder. Only the first row shows the key, the kind and the number of waiters. */
function formatRows(terminal: Terminal, lock: LockListing): string[][] {
  const waiting = lock.waiting === 0 ? '0' : terminal.style('yellow', formatCount(lock.waiting))
  if (lock.holders.length === 0) return [[lock.key, formatKind(lock), terminal.style('dim', 'nobody'), '', '', waiting]]
  return lock.holders.map(({ owner, token, permits, remainingMs }, index) => [
    index === 0 ? lock.key : '',
    index === 0 ? formatKind(lock) : '',
    lock.kind === 'semaphore' ? `${owner} (${permits})` : owner,
    String(token),
    formatDuration(remainingMs),
    index === 0 ? waiting : '',
  ])
}

const formatKind = ({ kind, limit }: LockListing): string => (kind === 'semaphore' ? `semaphore of ${limit}` : kind)

export function show(terminal: Terminal, flags: LockFlags, key: string): Promise<number> {
  return withEngine(flags, async (engine) => {
    const lock = await requireLock(engine, key)
    terminal.printJson(lock)
    printLock(terminal, lock)
    return exitCodes.ok
  })
}

export function breakCommand(terminal: Terminal, flags: BreakFlags, key: string): Promise<number> {
  const { id, yes } = flags
  return withEngine(flags, async (engine) => {
    const lock = await requireLock(engine, key)
    const holders = lock.holders.filter((holder) => id === undefined || holder.id === id)
    if (holders.length === 0) throw notHeldError(key, id)
    const action = `Take ${JSON.stringify(key)} away from ${holders.map(({ owner }) => owner).join(', ')}`
    if (!(await confirmAction(terminal, { action, yes }))) return exitCodes.failed
    // Break only the leases of the holders that the user confirmed. Another client may have acquired the lock in the meantime.
    const brokenHolders = await breakHolders(engine, key, holders)
    const broken = brokenHolders.length
    if (broken === 0) throw notHeldError(key, holders[0]?.id)
    const remaining = await findLock(engine, key)
    terminal.printJson({ key, broken, from: brokenHolders, now: remaining })
    terminal.print(
      `Broken: ${pluralize(broken, 'lease')} of ${JSON.stringify(key)}, token ${brokenHolders.map(({ token }) => token).join(', ')}.`,
    )
    terminal.print('The holder stops when it is notified. Until then, only the guard in the database stops its writes.')
    if (remaining !== null) {
      terminal.print()
      printLock(terminal, remaining)
    }
    return exitCodes.ok
  })
}

function printLock(terminal: Terminal, lock: LockListing): void {
  const dim = (text: string): string => terminal.style('dim', text)
  const rows = [
    ['key', lock.key],
    ['kind', formatKind(lock)],
    ['waiting', formatCount(lock.waiting)],
    ['last token', String(lock.lastToken)],
  ]
  for (const line of formatTable(rows.map(([name = '', value = '']) => [dim(name), value]))) terminal.print(line)
  if (lock.holders.length === 0) return
  terminal.print()
  const holders = lock.holders.map(({ owner, token, permits, remainingMs, id }) => [
    owner,
    String(token),
    String(permits),
    formatDuration(remainingMs),
    id,
  ])
  const heading = ['holder', 'token', 'permits', 'lease ends in', 'id'].map(dim)
  for (const line of formatTable([heading, ...holders], ['left', 'right', 'right', 'right'])) terminal.print(line)
}

async function requireLock(engine: LockEngine, key: string): Promise<LockListing> {
  const lock = await findLock(engine, key)
  if (lock === null) throw notHeldError(key, undefined)
  return lock
}

function notHeldError(key: string, id: string | undefined): CliError {
  return new CliError(
    exitCodes.failed,
    'lock-unknown',
    id === undefined
      ? `The lock ${JSON.stringify(key)} has no holders and no waiters.`
      : `The lock ${JSON.stringify(key)} is not held by ${JSON.stringify(id)}.`,
    "headrace lock ls lists the held locks, and headrace lock show <key> lists a lock's holders.",
  )
}

async function withEngine(flags: LockFlags, run: (engine: LockEngine) => Promise<number>): Promise<number> {
  const engine = await openEngine(flags)
  try {
    return await run(engine)
  } catch (error) {
    // The engine's error explains how to create the missing SQL functions. A user who only inspects locks does not need that.
    if (!HeadraceError.is(error) || error.code === 'tables-outdated' || !error.message.includes('postgresLocksSql')) throw error
    const schema = flags.schema ?? 'public'
    throw new CliError(
      exitCodes.failed,
      'locks-missing',
      `There are no locks in the schema ${schema} of this database: none was ever taken there.`,
      'Check the database in --url, or specify another schema with --schema.',
    )
  } finally {
    await engine.close()
  }
}

async function openEngine({ url: urlFlag, prefix, schema }: LockFlags): Promise<LockEngine> {
  const { engine, url, file } = parseEngineUrl(urlFlag, 'locks', ['redis', 'postgres', 'etcd', 'sqlite'])
  if (engine === 'etcd') return (await import('../../../components/lock/etcd/engine.ts')).etcdLocks({ url, prefix })
  if (engine === 'redis') {
    const { redisLocks } = await loadDriver('ioredis', () => import('../../../components/lock/redis/engine.ts'))
    return redisLocks({ url, ...(prefix === undefined ? {} : { prefix }) })
  }
  if (engine === 'postgres') {
    const { postgresLocks } = await loadDriver('pg', () => import('../../../components/lock/postgres/engine.ts'))
    return postgresLocks({ url, setUp: false, ...(schema === undefined ? {} : { schema }) })
  }
  await requireTables(file, ['headrace_lock'], 'locks', 'sqliteLocks({ file })')
  const { sqliteLocks } = await import('../../../components/lock/sqlite/engine.ts')
  return sqliteLocks({ file })
}
