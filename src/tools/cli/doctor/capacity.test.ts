import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { expect, test } from 'vitest'
import { createNotesApp, startForTest } from '../../../../test/support/apps.ts'
import { outcomeCosts } from '../../../operate/models/outcome-storage-costs.ts'
import { checkCapacity } from './capacity.ts'

test('the doctor counts the free pages in home as available capacity, while a node is running', async () => {
  const { app, dataDir } = createNotesApp()
  await startForTest(app)
  const bytesOfOne = 86_400 * outcomeCosts.sqlite.diskBytes
  const free = 10 * bytesOfOne - 2e6
  expect(await checkCapacity(dataDir, free)).toMatchObject({ level: 'info', details: { perSecond: 9 } })

  const file = new DatabaseSync(join(dataDir, 'book.sqlite'), { timeout: 10_000 })
  file.exec('create table gone as select zeroblob(4000000)')
  expect(await checkCapacity(dataDir, free)).toMatchObject({ details: { perSecond: 9 } })
  file.exec('drop table gone')
  file.close()
  expect(await checkCapacity(dataDir, free)).toMatchObject({ found: expect.stringContaining('sustains 10 commands a second') })
})
