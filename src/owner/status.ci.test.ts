import { expect, it } from 'vitest'
import { createNotesApp, startForTest } from '../../test/support/apps.ts'
import { HeadraceApp } from '../process/headrace-app.ts'

it('reports the status even if home does not respond to the request for counts', async () => {
  const n = createNotesApp()
  let isSilent = false
  const app = new HeadraceApp(n.app.definition, {
    wrapOpenHome: (open) => async (options) => {
      const home = await open(options)
      const counts = home.counts.bind(home)
      return Object.assign(home, { counts: () => (isSilent ? new Promise<never>(() => {}) : counts()) })
    },
  })
  await startForTest(app)
  isSilent = true
  await app.submit(n.run, { key: 'a', value: 1 })
  expect(await app.status()).toMatchObject({ state: 'ready', reason: null, counts: { outcomes: 1 } })
})

it('a new owner reports the dead-letter count from its startup if home does not return the counts in time', async () => {
  const first = createNotesApp({ retries: 0, does: () => 'throw' })
  await startForTest(first.app)
  await first.app.submit(first.run, { key: 'a', value: 1 })
  await first.app.stop()
  let isSilent = false
  const app = new HeadraceApp(createNotesApp({ dataDir: first.dataDir }).app.definition, {
    wrapOpenHome: (open) => async (options) => {
      const home = await open(options)
      const counts = home.counts.bind(home)
      return Object.assign(home, { counts: () => (isSilent ? new Promise<never>(() => {}) : counts()) })
    },
  })
  await startForTest(app)
  isSilent = true
  expect((await app.status()).counts.dead).toBe(1)
})
