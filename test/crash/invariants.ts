/**
 * Checks the invariants that must hold after every command has an outcome and the node has stopped. The checks read the
 * SQLite files with plain SQL, and the database servers with their own clients, so they do not depend on the code under
 * test.
 *
 * Each reported violation starts with the number and name of its invariant.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { homeOf, markOf, type OutcomeRow, outcomesIn, readRows, serverHome, waitingIn } from './home.ts'
import type { SentCommand } from './load.ts'
import { leftOnServers, readServer } from './servers.ts'
import { type DatabaseName, databaseNames, type Places, world } from './world.ts'

interface Effect {
  readonly seq: number
  readonly position: number
  readonly id: string
  readonly command: string
  readonly key: string
  readonly sender: string
  readonly number: number
  readonly sku: string | null
  readonly buyer: string
  readonly units: number
  readonly money: number
}

/**
 * Reports the acknowledged commands that are missing from home. Call this after one process has exited and before the
 * next one starts. The test resends all commands without an outcome to the next process, which would hide the loss.
 */
export async function findLostCommands(dataDir: string, sent: readonly SentCommand[], places: Places = {}): Promise<string[]> {
  const acknowledged = sent.filter(({ durable, body }) => durable || body !== null)
  if (acknowledged.length === 0) return []
  const persistedIds = new Set([...(await outcomesIn(dataDir, places)), ...(await waitingIn(dataDir, places))].map(({ id }) => id))
  for (const id of inQueue(dataDir)) persistedIds.add(id)
  return acknowledged
    .filter((each) => !persistedIds.has(scoped(each)))
    .map(
      (each) =>
        `1 acknowledged is durable: ${scoped(each)} was ${each.body === null ? 'said to be safe' : 'answered'}, and the process left nothing of it`,
    )
}

/** Returns the ids of the commands that are waiting in the separate SQLite queue file, if that file exists. */
function inQueue(dataDir: string): string[] {
  if (!existsSync(join(dataDir, 'queue.sqlite'))) return []
  return readRows<{ headers: string }>(dataDir, 'queue', "select headers from message where name = 'apply'").map(({ headers }) => {
    const { type = '', tenant = '', id = '' } = JSON.parse(headers) as Record<string, string>
    return `${type}/${tenant}/${id}`
  })
}

interface StockRow {
  readonly sku: string
  readonly units: number
  readonly moved: number
}

interface WalletRow {
  readonly buyer: string
  readonly balance: number
}

/** Returns all invariant violations, or an empty list if there are none. `places` has the URLs of the databases that are on servers. */
export async function findViolations(dataDir: string, sent: readonly SentCommand[], places: Places = {}): Promise<string[]> {
  const read = async <Row>(name: DatabaseName, sql: string): Promise<Row[]> => {
    const url = places[name]
    return url === undefined ? readRows<Row>(dataDir, name, sql) : readServer<Row>(url, sql)
  }
  const outcomes = await outcomesIn(dataDir, places)
  const effects = await read<Effect>('orders', 'select * from effect order by seq')
  const stock = await read<StockRow>('stock', 'select sku, stock.units, movement.units as moved from stock join movement using (sku)')
  const wallets = await read<WalletRow>('wallet', 'select buyer, balance from wallet')
  return [
    ...acknowledgedIsDurable(sent, outcomes),
    ...onceAllOrNone({ sent, outcomes, effects, stock, wallets }),
    ...orderPerKey(effects),
    ...(await nothingLeftBehind(dataDir, places)),
    ...onlyPoisonFails(sent, outcomes),
  ]
}

const scoped = ({ submission: { command, id } }: SentCommand): string => `${command}/default/${id}`

function acknowledgedIsDurable(sent: readonly SentCommand[], outcomes: readonly OutcomeRow[]): string[] {
  const stored = new Map(outcomes.map((outcome) => [outcome.id, outcome.body]))
  const broken = (what: string): string => `1 acknowledged is durable: ${what}`
  return sent.flatMap((each) => {
    const body = stored.get(scoped(each))
    const found: string[] = each.errors.map((error) => broken(`${scoped(each)} was answered with ${error}`))
    if (each.durable && body === undefined) found.push(broken(`${scoped(each)} was said to be safe, and has no outcome`))
    if (each.body === null && each.errors.length === 0) found.push(broken(`${scoped(each)} was never answered`))
    if (each.body !== null && each.body !== body)
      found.push(broken(`${scoped(each)} was answered ${each.body}, and ${body ?? 'nothing'} is stored`))
    for (const other of each.others) found.push(broken(`${scoped(each)} was answered ${each.body} and then ${other}`))
    return found
  })
}

function onceAllOrNone({
  sent,
  outcomes,
  effects,
  stock,
  wallets,
}: {
  readonly sent: readonly SentCommand[]
  readonly outcomes: readonly OutcomeRow[]
  readonly effects: readonly Effect[]
  readonly stock: readonly StockRow[]
  readonly wallets: readonly WalletRow[]
}): string[] {
  const found: string[] = []
  const broken = (what: string): void => void found.push(`2 once, all or none: ${what}`)
  const outcomesOf = countBy(outcomes, ({ id }) => id)
  const effectsOf = countBy(effects, ({ command, id }) => `${command}/default/${id}`)
  const committed = new Set(outcomes.filter(({ status }) => status === 'committed').map(({ id }) => id))
  for (const [id, count] of outcomesOf) if (count > 1) broken(`${id} has ${count} outcomes`)
  for (const [id, count] of effectsOf) if (count > 1) broken(`${id} took effect ${count} times`)
  for (const id of committed) if (!effectsOf.has(id)) broken(`${id} is committed, and has no effect in 'orders'`)
  for (const id of effectsOf.keys()) {
    if (committed.has(id)) continue
    const rejected = outcomesOf.has(id)
    found.push(
      rejected
        ? `5 a rejected or failed command leaves nothing: ${id} took effect`
        : `2 once, all or none: ${id} took effect and has no outcome`,
    )
  }
  const known = new Set(sent.map(scoped))
  for (const id of effectsOf.keys()) if (!known.has(id)) broken(`${id} took effect and was never sent`)

  const unitsOut = sumBy(
    effects,
    ({ sku }) => sku ?? '',
    ({ units }) => units,
  )
  for (const { sku, units, moved } of stock) {
    const out = unitsOut.get(sku) ?? 0
    if (units !== world.unitsPerSku - out) broken(`${sku} has ${units} left, where ${world.unitsPerSku} - ${out} ordered were to be left`)
    if (moved !== out) broken(`the trigger counted ${moved} units of ${sku} where ${out} were ordered`)
    if (units < 0) broken(`${sku} is oversold: ${units}`)
  }
  const moneyIn = sumBy(
    effects,
    ({ buyer }) => buyer,
    ({ money }) => money,
  )
  for (const { buyer, balance } of wallets) {
    const due = world.balancePerBuyer + (moneyIn.get(buyer) ?? 0)
    if (balance !== due) broken(`${buyer} has ${balance}, and by the orders ${due}`)
    if (balance < 0) broken(`${buyer} owes money: ${balance}`)
  }
  if (stock.length !== world.skus.length || wallets.length !== world.buyers.length) broken('rows of the stock or the wallets are gone')
  return found
}

function orderPerKey(effects: readonly Effect[]): string[] {
  const found: string[] = []
  const lastPosition = new Map<string, Effect>()
  const lastNumber = new Map<string, Effect>()
  for (const effect of effects) {
    const before = lastPosition.get(effect.key)
    if (before !== undefined && before.position >= effect.position) {
      found.push(
        `3 order per key: on ${effect.key}, ${effect.id} (position ${effect.position}) took effect after ${before.id} (position ${before.position})`,
      )
    }
    lastPosition.set(effect.key, effect)
    const line = `${effect.sender} on ${effect.key}`
    const earlier = lastNumber.get(line)
    if (earlier !== undefined && earlier.number >= effect.number)
      found.push(`3 order per key: ${line} sent ${effect.id} before ${earlier.id}, and it took effect after it`)
    lastNumber.set(line, effect)
  }
  return found
}

/**
 * Checks the state after a graceful shutdown. No command may be waiting, no redo may be left, and no file may have a
 * later batch or epoch than home.
 */
async function nothingLeftBehind(dataDir: string, places: Places): Promise<string[]> {
  const found: string[] = []
  for (const { id, parked } of await waitingIn(dataDir, places))
    found.push(`2 once, all or none: ${id} still ${parked === 1 ? 'is parked' : 'waits'} though everything is answered`)
  if (serverHome(places) !== null) return found
  const home = homeOf(places)
  const redo = readRows(dataDir, home, 'select n from headrace_redo')
  if (redo.length > 0) found.push(`2 once, all or none: ${redo.length} changes are still to be redone after a gentle stop`)
  const mark = markOf(dataDir, home)
  for (const name of databaseNames.filter((each) => places[each] === undefined)) {
    const own = markOf(dataDir, name)
    if (own === null || mark === null) found.push(`2 once, all or none: '${name}' has no mark`)
    else {
      if (own.batch > mark.batch) found.push(`2 once, all or none: '${name}' has batch ${own.batch}, home ends at ${mark.batch}`)
      if (own.epoch > mark.epoch) found.push(`4 only the owner commits: '${name}' is under epoch ${own.epoch}, home under ${mark.epoch}`)
    }
  }
  return [
    ...found,
    ...(await leftOnServers(
      places,
      mark,
      readRows(dataDir, home, "select gid, verdict from headrace_decision where gid not glob 'claim_*'"),
    )),
  ]
}

function onlyPoisonFails(sent: readonly SentCommand[], outcomes: readonly OutcomeRow[]): string[] {
  const healthy = new Set(sent.filter(({ poisoned }) => !poisoned).map(scoped))
  return outcomes
    .filter(({ id, status }) => status === 'failed' && healthy.has(id))
    .map(({ body }) => `9 a poisoned key harms only itself: a healthy command failed: ${body}`)
}

function countBy<T>(items: readonly T[], keyOf: (item: T) => string): Map<string, number> {
  return sumBy(items, keyOf, () => 1)
}

function sumBy<T>(items: readonly T[], keyOf: (item: T) => string, amountOf: (item: T) => number): Map<string, number> {
  const sums = new Map<string, number>()
  for (const item of items) sums.set(keyOf(item), (sums.get(keyOf(item)) ?? 0) + amountOf(item))
  return sums
}
