/** An app that emits a mail, and whose own process has a parked saga. `ATTENTION_FOLDER` is the folder for its files. */
import { accept, command, defineApp } from 'headrace'
import { sqliteQueue, sqliteSagaLog } from 'headrace/sqlite'
import { createOrchestrator, defineSaga } from 'headrace/transaction'
import { z } from 'zod'

const folder = process.env.ATTENTION_FOLDER
const pay = defineSaga('pay', {
  input: z.object({}),
  steps: (s) => s.step('charge', { final: true, retriesMax: 0, do: () => Promise.reject(new Error('PSP is down')) }),
})

const buy = command('buy', {
  input: z.object({}),
  key: () => 'k',
  async run() {
    const sagas = createOrchestrator({ deployment: 'shop', log: sqliteSagaLog({ file: `${folder}/sagas.sqlite` }), runs: [pay] })
    await sagas.start(pay, 'order-1', {})
    return accept(null, { emit: [{ topic: 'mail', message: 1 }] })
  },
})

export default defineApp({
  name: 'shop',
  commands: [buy],
  dataDir: `${folder}/data`,
  events: { topics: { mail: {} }, queue: sqliteQueue({ file: `${folder}/queue.sqlite` }) },
})
