/**
 * The scenario that a release runs on the billing app to produce its stored test data. A crash point kills the process
 * between the last failure of a `perform` and its `onPerformFailed`. Like billing.ts, this file uses only the API of 0.5.0.
 */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { setTimeout } from 'node:timers/promises'
import { retryLater } from 'headrace'
import { setClock } from '../clock.ts'
import { type Answers, retryAt } from './answers.ts'
import { billing } from './billing.ts'

const [answersFile = ''] = process.argv.slice(2)
const answers: Answers = { invoiceIds: [], performIds: {} }

setClock('2020-01-01T00:00:00Z')
const { app, issue, pay } = billing(process.env, ({ id, input: { card } }) => {
  answers.performIds[card] = id
  writeFileSync(answersFile, `${JSON.stringify(answers, null, 2)}\n`)
  if (card === 'busy') throw retryLater('The bank is busy.', { at: retryAt })
  throw new Error('The card is broken.')
})
await app.start()

for (const cents of [500, 0, 0]) {
  const outcome = await app.submit(issue, { cents })
  answers.invoiceIds.push(Number(outcome.status === 'committed' ? outcome.result : outcome.detail))
}

await app.submit(pay, { card: 'busy' })
for (let tries = 0; (await app.followUps.list()).followUps[0]?.retryAt !== retryAt; tries++) {
  assert.ok(tries < 400, 'The first call has not failed.')
  await setTimeout(50)
}

await app.submit(pay, { card: 'broken' })
await setTimeout(20_000)
throw new Error('It was not killed.')
