/**
 * The scenario that a release runs on the diary app to produce its stored test data. The process is killed at the end.
 * Like diary.ts, this file uses only the API of release 0.4.0.
 */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { setTimeout } from 'node:timers/promises'
import { setClock } from '../clock.ts'
import { diary } from './diary.ts'
import { type Answers, crossing, sent, written } from './notes.ts'

const [answersFile = ''] = process.argv.slice(2)
const { outcomes, performIds }: Answers = { outcomes: {}, performIds: {} }

async function until(condition: () => Promise<boolean>): Promise<void> {
  for (let tries = 0; !(await condition()); tries++) {
    if (tries === 1_200) throw new Error(`This did not happen: ${condition}`)
    await setTimeout(50)
  }
}

setClock('2019-12-30T00:00:00Z')
const { app, write, send, list } = diary(process.env, ({ id, input }) => {
  performIds[input.text] = id
  if (input.text === 'failed') throw new Error('The mail service is down.')
  return new Promise(() => {})
})
await app.start()
for (const [id, input] of Object.entries(written)) outcomes[id] = await app.submit(write, input, { id })

// The schedule 'january' fires. The schedule 'february' has only been registered.
setClock('2020-01-02T00:00:00Z')
await until(async () => (await app.query(list, { member: 'january' })).length === 1)

for (const [id, input] of Object.entries(sent)) outcomes[id] = await app.submit(send, input, { id })
await until(async () => 'interrupted' in performIds && (await app.followUps.list()).followUps.some(({ attempts }) => attempts === 1))
assert.deepEqual(await app.deadLetters.list(), [])
writeFileSync(answersFile, `${JSON.stringify({ outcomes, performIds }, null, 2)}\n`)

await app.submit(send, crossing, { id: 'crossing' })
if (process.env['HEADRACE_CRASH_POINT'] === undefined) process.kill(process.pid, 'SIGKILL')
await setTimeout(20_000)
throw new Error('It was not killed.')
