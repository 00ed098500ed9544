/** Tests that a home in a SQLite file never uses a damaged follow-up, or a damaged state of the schedules. */
import { expect, test } from 'vitest'
import { changesOf, firstPage, followUpOf } from '../../../../test/support/home/harness.ts'
import { newFolder, openOn, tamper } from '../../../../test/support/home/sqlite/homes.ts'

test.for([
  ['a changed input', `update headrace_follow_up set body = replace(body, ':1}', ':7}')`, 'due', /follow-up 1 has a wrong checksum/],
  ['a follow-up under another number', 'update headrace_follow_up set number = 2', 'list', /follow-up 2 has a wrong checksum/],
  ['a changed state of the schedules', `update headrace_follow_up_state set value = '"2"'`, 'summary', /schedules has a wrong checksum/],
] as const)('reports %s as damage', async ([, damage, call, message]) => {
  const dataDir = newFolder()
  const first = await openOn(dataDir, ['left'])
  await first.followUps.change(changesOf({ insert: [followUpOf(1)], schedules: '1' }), 1)
  await first.close()
  tamper(dataDir, 'left', damage)
  const { followUps } = await openOn(dataDir, ['left'])
  const read = {
    due: () => followUps.due(firstPage),
    list: () => followUps.list({ after: 0, limit: 1 }),
    summary: () => followUps.summary(),
  }
  await expect(read[call]()).rejects.toMatchObject({ code: 'data-corrupt', message: expect.stringMatching(message) as string })
})
