/**
 * Holds one seat, pays for it, and exits when nothing is left to do. The ids are fixed, so a run after a crash resends
 * the same commands. The app runs in this process, and so does `perform`.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import app, { hold, pay } from './seats.mjs'

await app.start({ dataDir: process.argv[2] })
const input = { seat: 'a1', hold: 'ann', forMs: 3_600_000 }
await app.submit(hold, input, { id: 'hold' })
await app.enqueue(pay, input, { id: 'pay' })
await app.submit(pay, input, { id: 'pay' })
while ((await app.followUps.list()).total > 0 || (await app.status()).counts.waiting > 0) await sleep(10)
await app.stop()
