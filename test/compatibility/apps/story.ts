/**
 * The scenario that a release runs on the shop app to produce its stored test data. The scenario has two parts, and the
 * process is killed at the end of each part.
 */
import { writeFileSync } from 'node:fs'
import { setTimeout } from 'node:timers/promises'
import { inputs, waiting } from './orders.ts'
import { shop } from './shop.ts'

const [part, outcomesFile = ''] = process.argv.slice(2)

// Set the clock back to 2020, so that the stored retry times are in the past on every machine.
const { now } = Date
const ago = now() - Date.UTC(2020, 0)
Date.now = () => now() - ago

async function before(id: string): Promise<void> {
  if (['dead', 'skipped', 'retried'].includes(id)) throw new Error(`${id} fails`)
  if (id !== 'lost') return
  await setTimeout(300)
  process.kill(process.pid, 'SIGKILL')
}

// The retention is short, so that a quarter of it elapses during the run. A home in SQLite then writes a page of ids.
const options = { batchCommandsMax: 1, retryBaseMs: 60_000, retryMaxMs: 60_000, outcomeRetentionMs: 12_000 }
const { app, buy, gift, book } = shop(process.env, options, before)
await app.start()
if (part === 'first') {
  const outcomes = {
    sold: await app.submit(buy, inputs.sold, { id: 'sold' }),
    refused: await app.submit(buy, inputs.refused, { id: 'refused' }),
    acme: await app.submit(buy, inputs.acme, { id: 'acme', tenant: 'acme' }),
    dead: await app.submit(buy, inputs.dead, { id: 'dead' }),
    skipped: await app.submit(gift, inputs.skipped, { id: 'skipped' }),
  }
  writeFileSync(outcomesFile, `${JSON.stringify(outcomes, null, 2)}\n`)
  await setTimeout(4_500)
  for (const id of ['behind-1', 'behind-2'] as const) await app.enqueue(buy, inputs[id], { id })
  await app.enqueue(book, inputs.retried, { id: 'retried' })
  await app.enqueue(buy, inputs['after-retry'], { id: 'after-retry' })
  await setTimeout(500)
  const lost = app.submit(buy, { sku: 'z', units: 1 }, { id: 'lost' })
  await Promise.all([lost, ...(['decided', ...waiting] as const).map((id) => app.enqueue(buy, inputs[id], { id }))])
}
// In the second part, a crash point kills the process just after the decision to commit the batch with the order 'decided'.
await setTimeout(20_000)
throw new Error('It was not killed.')
