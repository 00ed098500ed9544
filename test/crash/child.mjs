/**
 * The process that the crash tests kill. It runs a small app with three databases, and is controlled through lines of
 * JSON on stdin and stdout. The databases are SQLite files, except those listed in `places`, which are on servers where
 * the test has already created their tables.
 *
 *   in   { n, do: 'submit' | 'enqueue', command, input, id }
 *        { n, do: 'redrive' | 'drop', position }   { n, do: 'dead' | 'status' | 'stop' }
 *   out  { ready: true } or { refused: code, message }   sent once, as the first line
 *        { n, durable: true }        the command is persisted, and would survive a crash
 *        { n, outcome: body }        the stored outcome, byte for byte
 *        { n, error: code, message, known }   a refusal; `known` is the command's state afterwards
 *        { n, answer: … }            the result of any other request
 *        { retried: code }           a batch failed with this error and is retried
 *
 * Output is written synchronously, so the parent reads exactly the lines that this process wrote before it died.
 *
 * This file imports the built package. `dist` selects
 * the build to run, which may be a copy with a planted bug.
 */
import { existsSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { pathToFileURL } from 'node:url'

const { dist, dataDir, skus, unitsPerSku, buyers, balancePerBuyer, price, creditMax, places = {}, queue } = JSON.parse(process.argv[2])
// The bundle, which `headrace start` runs, loads in half the time. A build with a planted bug has no bundle.
const entryFolder = existsSync(join(dist, 'bundle')) ? join(dist, 'bundle') : dist
const load = (file, folder = entryFolder) => import(pathToFileURL(join(folder, file)).href)
const { accept, command, defineApp, reject, table } = await load('entries/index.js')
const { sqlite } = await load('entries/sqlite.js')
const { listen } = await load('std/diagnostics.js', dist)

/** Defines a database on a server if `places` has a URL for it, and otherwise a SQLite file. */
const databaseOf = async (name, options) => {
  const url = places[name]
  if (url === undefined) return sqlite(name, options)
  if (url.startsWith('postgres:')) return (await load('entries/postgres.js')).postgres(name, { url })
  return (await load('entries/mysql.js')).mysql(name, { url })
}

const seed = (into, names, value) => names.map((name) => `insert or ignore into ${into} values ('${name}', ${value});`).join('\n')

const stock = await databaseOf('stock', {
  // The invariant checks verify the totals that this trigger maintains. If replaying the redo log fired the trigger again, units
  // would be counted twice.
  schema: `
    create table if not exists stock (sku text primary key not null, units integer not null);
    create table if not exists movement (sku text primary key not null, units integer not null);
    create trigger if not exists moved after update of units on stock begin
      update movement set units = units + old.units - new.units where sku = new.sku;
    end;
    ${seed('stock', skus, unitsPerSku)}
    ${seed('movement', skus, 0)}`,
})
const orders = await databaseOf('orders', {
  // `id` is deliberately not unique, so that the invariant checks can detect a command that was applied twice.
  schema: `create table if not exists effect (
    seq integer primary key, position integer not null, id text not null, command text not null, key text not null,
    sender text not null, number integer not null, sku text, buyer text not null, units integer not null, money integer not null);`,
})
const wallet = await databaseOf('wallet', {
  schema: `create table if not exists wallet (buyer text primary key not null, balance integer not null); ${seed('wallet', buyers, balancePerBuyer)}`,
})
const databases = { stock, orders, wallet }
/** Must select the same home database as `homeOf` in `home.ts`. */
const home = [orders, stock, wallet].find(({ engine }) => engine === 'sqlite')

/** An input schema that accepts any value unchanged. */
const input = { '~standard': { version: 1, vendor: 'crash-tests', validate: (value) => ({ value }) } }

const healed = () => existsSync(join(dataDir, 'healed'))
const failIfPoisoned = (place, marked) => {
  if (marked === place && !healed()) throw new Error(`poisoned in ${place}`)
}
const effectOf = ({ id, key, position, input: { sku = null, buyer, sender, number } }, name, units, money) => ({
  position,
  id,
  command: name,
  key,
  sender,
  number,
  sku,
  buyer,
  units,
  money,
})

/**
 * Defines a purchase command in the load/decide/save form. The command reduces the stock, debits the wallet, and
 * inserts one row into `effect`.
 */
const buying = (name, onDeadLetter) =>
  command(name, {
    input,
    key: ({ sku }) => sku,
    databases,
    retries: 1,
    onDeadLetter,
    async load(batch, { stock, wallet }) {
      const items = await stock.selectIn(
        'stock',
        'sku',
        batch.map((each) => each.input.sku),
      )
      const purses = await wallet.selectIn(
        'wallet',
        'buyer',
        batch.map((each) => each.input.buyer),
      )
      return {
        units: Object.fromEntries(items.map((row) => [row.sku, row.units])),
        balances: Object.fromEntries(purses.map((row) => [row.buyer, row.balance])),
      }
    },
    decide(state, { sku, buyer, units, poison }) {
      failIfPoisoned('decide', poison)
      if (state.units[sku] < units) return reject('sold-out')
      if (state.balances[buyer] < units * price) return reject('insufficient-funds')
      state.units[sku] -= units
      state.balances[buyer] -= units * price
      return accept({ left: state.units[sku] })
    },
    async save(state, accepted, { stock, orders, wallet }) {
      const distinct = (field) => [...new Set(accepted.map((each) => each.input[field]))]
      await stock.updateMany(
        'stock',
        'sku',
        distinct('sku').map((sku) => ({ sku, units: state.units[sku] })),
      )
      await orders.insertMany(
        'effect',
        accepted.map((each) => effectOf(each, name, each.input.units, -each.input.units * price)),
      )
      for (const each of accepted) failIfPoisoned('save', each.input.poison)
      await wallet.updateMany(
        'wallet',
        'buyer',
        distinct('buyer').map((buyer) => ({ buyer, balance: state.balances[buyer] })),
      )
    },
  })

/**
 * Defines a credit command in the `run` form. The command credits the wallet and inserts one row into `effect`. An
 * amount above `creditMax` is rejected only after these writes.
 */
const crediting = (name, onDeadLetter) =>
  command(name, {
    input,
    key: ({ buyer }) => `wallet:${buyer}`,
    databases: { orders, wallet },
    retries: 1,
    onDeadLetter,
    async run(submitted) {
      const { buyer, money, poison } = submitted.input
      await submitted.databases.wallet.addMany('wallet', 'buyer', [{ buyer, balance: money }])
      await submitted.databases.orders.insertMany('effect', [effectOf(submitted, name, 0, money)])
      failIfPoisoned('run', poison)
      return money > creditMax ? reject('too-much') : accept({ credited: money })
    },
  })

const tables = {
  // The trigger changes only `movement`, which no command reads.
  stock: table(stock, 'stock', { triggersSet: [] }).key('sku'),
  effect: table(orders, 'effect'),
  wallet: table(wallet, 'wallet').key('buyer'),
}

/** Like `buying`, but defines a table command. The handler reads first, and then writes to all three databases. */
const buyingWithTables = (name, onDeadLetter) =>
  command(name, {
    input,
    key: ({ sku }) => sku,
    tables,
    retries: 1,
    onDeadLetter,
    async run(submitted) {
      const { sku, buyer, units, poison } = submitted.input
      const { stock, effect, wallet } = submitted.tables
      const [item, purse] = await Promise.all([stock.get(sku), wallet.get(buyer)])
      failIfPoisoned('decide', poison)
      if (item.units < units) return reject('sold-out')
      if (purse.balance < units * price) return reject('insufficient-funds')
      stock.update(sku, { units: item.units - units })
      effect.insert(effectOf(submitted, name, units, -units * price))
      failIfPoisoned('save', poison)
      wallet.update(buyer, { balance: purse.balance - units * price })
      return accept({ left: item.units - units })
    },
  })

/** Like `crediting`, but defines a table command. The handler writes without reading. */
const creditingWithTables = (name, onDeadLetter) =>
  command(name, {
    input,
    key: ({ buyer }) => `wallet:${buyer}`,
    tables: { effect: tables.effect, wallet: tables.wallet },
    retries: 1,
    onDeadLetter,
    run(submitted) {
      const { buyer, money, poison } = submitted.input
      submitted.tables.wallet.add(buyer, { balance: money })
      submitted.tables.effect.insert(effectOf(submitted, name, 0, money))
      failIfPoisoned('run', poison)
      return money > creditMax ? reject('too-much') : accept({ credited: money })
    },
  })

const commands = [
  buying('order.buy', 'skip'),
  buying('order.reserve', 'block'),
  crediting('wallet.credit', 'skip'),
  crediting('wallet.grant', 'block'),
  buyingWithTables('order.buy-tables', 'skip'),
  buyingWithTables('order.reserve-tables', 'block'),
  creditingWithTables('wallet.credit-tables', 'skip'),
  creditingWithTables('wallet.grant-tables', 'block'),
]

const writeLine = (line) => {
  let rest = Buffer.from(`${JSON.stringify(line)}\n`)
  while (rest.length > 0) {
    try {
      rest = rest.subarray(writeSync(1, rest))
    } catch (error) {
      if (error.code !== 'EAGAIN') throw error
    }
  }
}
const refusal = (n, error, known) => writeLine({ n, error: error.code ?? 'unknown', message: error.message, known })

listen('headrace:retry', ({ way: retryMode, error }) => {
  if (retryMode === 'whole') writeLine({ retried: error?.code ?? 'unknown' })
})

/** Opens the queue engine that commands pass through: PostgreSQL, RabbitMQ or a SQLite file, depending on the URL. */
const engineOf = async ({ url }) => {
  if (url.startsWith('postgres:')) return (await load('entries/postgres.js')).postgresQueue({ url })
  if (url.startsWith('amqp:')) return (await load('entries/rabbitmq.js')).rabbitmqQueue({ url })
  return (await load('entries/sqlite.js')).sqliteQueue({ file: url })
}

let app
try {
  app = defineApp({ name: queue?.app ?? 'crash', commands, home, ...(queue === undefined ? {} : { queue: await engineOf(queue) }) })
  await app.start({ dataDir })
} catch (error) {
  writeLine({ refused: error.code ?? 'unknown', message: error.message })
  process.exit(3)
}
writeLine({ ready: true })

function take({ n, do: action, command: name, input, id }) {
  const address = { command: name, tenant: 'default', id }
  const settled = ({ body }) => writeLine({ n, outcome: body })
  // Retry the outcome lookup, because on a busy machine home may be unavailable for longer than the timeout of one lookup.
  const known = (attempts) =>
    app.link.outcome(address).then(
      ({ state }) => state,
      (error) => (error.code === 'engine-unavailable' && attempts > 1 ? known(attempts - 1) : `unasked (${error.code})`),
    )
  const refused = async (error) => refusal(n, error, await known(3))
  const onPersisted = () => {
    writeLine({ n, durable: true })
    app.link.awaitOutcome(address, new AbortController().signal).then(settled, refused)
  }
  const message = { ...address, caller: '', input: JSON.stringify(input), patient: false, again: false, suspect: false }
  const taken = app.link.take(message, { settled, kept: onPersisted, refused })
  if (action === 'enqueue') taken.keep()
}

const actions = {
  submit: take,
  enqueue: take,
  redrive: async ({ n, position }) => writeLine({ n, answer: (await app.deadLetters.redrive(position)) ?? null }),
  drop: async ({ n, position }) => writeLine({ n, answer: (await app.deadLetters.drop(position)) ?? null }),
  dead: async ({ n }) => writeLine({ n, answer: await app.deadLetters.list({ limit: 10_000 }) }),
  status: async ({ n }) => writeLine({ n, answer: await app.status() }),
  stop: async ({ n }) => {
    await app.stop()
    writeLine({ n, answer: 'stopped' })
    process.exit(0)
  },
}

createInterface({ input: process.stdin })
  .on('line', (line) => {
    const request = JSON.parse(line)
    Promise.resolve(actions[request.do](request)).catch((error) => refusal(request.n, error))
  })
  // Exit when stdin closes. The parent process has died, so nothing else would stop this process.
  .on('close', () => process.exit(4))
