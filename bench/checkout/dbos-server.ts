/**
 * The checkout on DBOS, in the form of DBOS's own checkout tutorial: Fastify, one workflow for each checkout, and
 * transactions through the Drizzle data source.
 *
 * The timeout of `recv` ends the hold. A payment only sends a message, and its caller does not learn whether the hold
 * had ended, so this server does slightly less than Headrace's app.
 */
import { createRequire } from 'node:module'
import { type SQL, sql } from 'drizzle-orm'
import { accept, reject, serve } from '../baselines/serve.ts'
import { callService, holdMs, priceCents, seatInput } from './contract.ts'
import { dbosFolder } from './dbos-install.ts'

/** The used parts of DBOS, whose own types are not installed when the project is type-checked. */
interface Dbos {
  readonly workflowID: string
  setConfig(config: object): void
  launch(): Promise<void>
  registerWorkflow<Workflow>(workflow: Workflow, config: { name: string }): Workflow
  startWorkflow<Input>(workflow: (input: Input) => Promise<void>, options: { workflowID: string }): (input: Input) => Promise<unknown>
  runStep<Result>(step: () => Promise<Result>, config: { name: string; retriesAllowed: boolean }): Promise<Result>
  setEvent(key: string, value: unknown): Promise<void>
  getEvent(workflowId: string, key: string): Promise<unknown>
  send(workflowId: string, message: unknown, topic: string, idempotencyKey: string): Promise<void>
  recv(topic: string, timeoutSeconds: number): Promise<unknown>
}

interface DataSource {
  readonly client: { execute(statement: SQL): Promise<{ readonly rowCount: number }> }
  runTransaction<Result>(transaction: () => Promise<Result>, config: { name: string }): Promise<Result>
}

const load = createRequire(dbosFolder)
const { DBOS } = load('@dbos-inc/dbos-sdk') as { DBOS: Dbos }
const { DrizzleDataSource } = load('@dbos-inc/drizzle-datasource') as {
  DrizzleDataSource: new (name: string, config: object) => DataSource
}

/** Both pools have 10 connections by default. Most of DBOS's statements use the first pool. */
const systemConnections = 30
const appConnections = 10
const callTimeoutMs = 30_000

const databaseUrl = process.env['BENCH_URL'] as string
const tickets = new DrizzleDataSource('tickets', { connectionString: databaseUrl, max: appConnections })

const write = (name: string, statement: SQL): Promise<number> =>
  tickets.runTransaction(async () => (await tickets.client.execute(statement)).rowCount, { name })

const call = (path: '/charges' | '/mails', body: unknown): Promise<string> =>
  DBOS.runStep(() => callService(path, `${DBOS.workflowID}${path}`, body, AbortSignal.timeout(callTimeoutMs)), {
    name: path,
    retriesAllowed: true,
  })

const checkout = DBOS.registerWorkflow(
  async ({ seat, buyer }: { seat: string; buyer: string }): Promise<void> => {
    const isHeld = (await write('hold', sql`insert into seat values (${seat}, ${buyer}, 'held') on conflict do nothing`)) === 1
    await DBOS.setEvent('held', isHeld)
    if (!isHeld) return
    if ((await DBOS.recv('payment', holdMs / 1_000)) === null) {
      await write('release', sql`delete from seat where seat = ${seat}`)
      return
    }
    const receipt = await call('/charges', { seat, buyer, cents: priceCents })
    await write('sell', sql`update seat set state = 'sold', receipt = ${receipt} where seat = ${seat}`)
    await call('/mails', { seat, buyer })
  },
  { name: 'checkout' },
)

DBOS.setConfig({ name: 'tickets', systemDatabaseUrl: databaseUrl, systemDatabasePoolSize: systemConnections, logLevel: 'warn' })
await DBOS.launch()

await serve({
  async 'seat.hold'({ body }) {
    const input = seatInput.parse(body)
    const workflowID = `${input.seat}:${input.buyer}`
    await DBOS.startWorkflow(checkout, { workflowID })(input)
    return (await DBOS.getEvent(workflowID, 'held')) === true ? accept(null) : reject('taken')
  },
  async 'seat.pay'({ id, body }) {
    const { seat, buyer } = seatInput.parse(body)
    await DBOS.send(`${seat}:${buyer}`, true, 'payment', id)
    return accept(null)
  },
})
