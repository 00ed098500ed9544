/**
 * Runs a fixed number of buyers against a checkout. Each buyer holds a new seat, pays, waits for the mail, and starts again.
 *
 * After each turn, every seat must be sold with the receipt of its own charge. The service must have received as many
 * charges and as many mails as there are seats, so each seat was charged exactly once. Otherwise the benchmark fails.
 */
import { once } from 'node:events'
import { openOnPostgres, type StartServer, startHeadrace, verify } from '../distance/contenders.ts'
import { forkChild } from '../embedded/child.ts'
import { type ContenderFactory, recordLatencies, type Sample, shared } from '../harness.ts'
import { Callers } from './callers.ts'
import { installDbos } from './dbos-install.ts'
import { startService } from './service.ts'
import { waitUntilEmpty } from './wait-until-empty.ts'

const warmUpSeconds = 1
const warmUpBuyersMax = 64
const lateSecondsMax = 120
/** The `concurrency` of Headrace's `perform`. DBOS has no such limit, so the number of buyers is the only limit on both sides. */
const buyersMax = 256

const schema = {
  setupSql: 'create table seat (seat text primary key not null, buyer text not null, state text not null, receipt text)',
  verificationSql: `
    select count(*) as commands, count(*) filter (where state <> 'sold' or receipt is distinct from 'charges:' || seat) as unsold
    from seat`,
}

/** `unfinishedSql` returns a row for as long as the end of any flow has not been committed. */
function checkoutOn(start: (serviceUrl: string) => StartServer, unfinishedSql: string) {
  const shop = shared(async (workplace) => {
    const service = await startService()
    const running = await openOnPostgres(schema, start(service.url), workplace)
    return { ...running, service, close: () => running.close().finally(() => service.close()) }
  })
  let seats = 0
  return (buyers: number, measuredSeconds: number): ContenderFactory =>
    async (workplace) => {
      const { url, directUrl, service, readSums } = await shop.enter(workplace)

      async function buy(callers: Callers, lanes: number, seconds: number, signal: AbortSignal): Promise<Sample> {
        const latencies = recordLatencies()
        const seatsBefore = seats
        const startedAt = performance.now()
        const buyInLoop = async (buyer: string): Promise<void> => {
          while (performance.now() - startedAt < seconds * 1_000 && !signal.aborted) {
            const input = { seat: `s${seats++}`, buyer }
            const heldAt = performance.now()
            await callers.send('seat.hold', input)
            await Promise.all([service.mailed(input.seat), callers.send('seat.pay', input)])
            latencies.record(performance.now() - heldAt)
          }
        }
        const late = once(AbortSignal.timeout(Math.ceil(seconds + lateSecondsMax) * 1_000), 'abort').then(() => {
          throw new Error(`A flow did not end within ${lateSecondsMax} seconds.`)
        })
        await Promise.race([Promise.all(Array.from({ length: lanes }, (_, lane) => buyInLoop(`b${lane}`))), late])
        await waitUntilEmpty(directUrl, unfinishedSql, signal)
        return { value: ((seats - seatsBefore) * 1_000) / (performance.now() - startedAt), ...latencies.percentiles() }
      }

      return {
        async run({ quick, signal }) {
          const callers = new Callers(url)
          try {
            if (!quick) await buy(callers, Math.min(buyers, warmUpBuyersMax), warmUpSeconds, signal)
            const sample = await buy(callers, buyers, quick ? 0.2 : measuredSeconds, signal)
            const { charges, mails } = service.calls
            verify({ ...(await readSums()), extraCharges: charges - seats, extraMails: mails - seats }, seats)
            return sample
          } finally {
            callers.close()
          }
        },
        close: () => shop.leave(),
      }
    }
}

export const checkoutOnHeadrace = checkoutOn(
  (serviceUrl) =>
    startHeadrace(new URL('./checkout-app.ts', import.meta.url), { BENCH_SERVICE_URL: serviceUrl, BENCH_CONCURRENCY: String(buyersMax) }),
  'select from headrace.headrace_follow_up limit 1',
)

export const checkoutOnDbos = checkoutOn(
  (serviceUrl) => async (databaseUrl) => {
    await installDbos()
    const { child, message } = await forkChild<{ url: string }>('../flows/dbos-server.ts', [databaseUrl], { BENCH_SERVICE_URL: serviceUrl })
    return { child, url: message.url }
  },
  "select from dbos.workflow_status where status <> 'SUCCESS' limit 1",
)
