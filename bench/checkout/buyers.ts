/**
 * The checkout's load. Each of 64 buyers holds a new seat, pays in a second request, waits for the mail, and starts again.
 * The buyers start checkouts for three seconds, and the time counts until the end of the last checkout has committed.
 *
 * After each turn, every seat must be sold with the receipt of its own charge. The service must have received exactly one
 * charge and one mail for each seat.
 */
import { type Caller, openCallers } from '../driver/caller.ts'
import type { Contender, Context } from '../harness.ts'
import { type DatabaseServer, storeInPostgres, untilEmpty, verified, type Workload } from '../servers/databases.ts'
import { startBaseline, startNode, type Target } from '../servers/processes.ts'
import { installDbos } from './dbos-install.ts'
import { type Service, startService } from './service.ts'

const buyers = 64

const checkout: Workload = {
  app: new URL('./app.ts', import.meta.url),
  baseline: new URL('./dbos-server.ts', import.meta.url),
  setupSql: 'create table seat (seat text primary key not null, buyer text not null, state text not null, receipt text)',
  verificationSql: `
    select count(*) as commands, count(*) filter (where state <> 'sold' or receipt is distinct from 'charges:' || seat) as unsold
    from seat`,
}

/** `unfinishedSql` returns a row until the end of every checkout has committed. */
function buying(target: Target, service: Service, unfinishedSql: string): Contender {
  const { store } = target
  async function buy(context: Context, callers: readonly Caller[], seconds: number): Promise<number> {
    const [startedAt, before] = [performance.now(), store.acknowledged]
    const loop = async (caller: Caller, index: number): Promise<void> => {
      while (performance.now() - startedAt < seconds * 1_000) {
        const input = { seat: `s${store.acknowledged++}`, buyer: `b${index}` }
        await caller.commit('seat.hold', input)
        await Promise.all([service.mailed(input.seat), caller.commit('seat.pay', input)])
      }
    }
    await Promise.all(callers.map(loop))
    await untilEmpty(context, store, unfinishedSql)
    return ((store.acknowledged - before) * 1_000) / (performance.now() - startedAt)
  }
  return verified(store, async (turn) => {
    const callers = openCallers(turn, target, buyers)
    if (!turn.quick) await buy(turn, callers, 1)
    const rate = await buy(turn, callers, turn.seconds(3))
    const { charges, mails } = service.calls
    if (charges === store.acknowledged && mails === store.acknowledged) return rate
    throw new Error(`${store.acknowledged} seats have caused ${charges} charges and ${mails} mails.`)
  })
}

export async function checkoutOnHeadrace(context: Context, postgres: DatabaseServer): Promise<Contender> {
  const service = await startService(context)
  // DBOS does not limit its calls, so the number of buyers is the only limit on both sides.
  const environment = { BENCH_SERVICE_URL: service.url, BENCH_CONCURRENCY: String(buyers) }
  const node = await startNode(context, await storeInPostgres(postgres, checkout), { environment })
  return buying(node, service, 'select from headrace.headrace_follow_up limit 1')
}

export async function checkoutOnDbos(context: Context, postgres: DatabaseServer): Promise<Contender> {
  await installDbos()
  const service = await startService(context)
  const server = await startBaseline(context, await storeInPostgres(postgres, checkout), checkout.baseline, {
    BENCH_SERVICE_URL: service.url,
  })
  return buying(server, service, "select from dbos.workflow_status where status <> 'SUCCESS' limit 1")
}
