/** The app of `scores.ts` for `headrace start`. Each load is slow, and appends a line to the file SCORES_LOADS. */
import { appendFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { scoresApp } from './scores.ts'

export default scoresApp({
  ...JSON.parse(process.env['SCORES_OPTIONS'] ?? '{}'),
  async afterRead(name) {
    appendFileSync(process.env['SCORES_LOADS'] as string, `${name}\n`)
    await sleep(name === 'slow' ? 1_000 : 10)
  },
}).app
