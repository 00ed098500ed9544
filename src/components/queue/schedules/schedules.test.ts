/** Tests how the queue treats a schedule that will not fire. */
import { expect, it } from 'vitest'
import { afterTest } from '../../../../test/support/apps.ts'
import { captureWarnings } from '../../../../test/support/warnings.ts'
import { Schedules } from './schedules.ts'

it('refuses an ambiguous schedule before anything is stored, and starts an ended schedule with a warning', async () => {
  const warnings = captureWarnings(/HEADRACE_SCHEDULE_ENDED/)
  const stored: string[] = []
  const schedules = new Schedules({ append: async (name) => void stored.push(name), onError: () => undefined })
  afterTest(() => schedules.close())
  const add = (name: string, cron: string): Promise<void> => schedules.add(name, { topic: 'jobs', cron, message: 1 })

  await expect(add('noon', '0 12 * * ? *')).rejects.toMatchObject({ code: 'option-invalid' })
  await add('launch', '0 0 0 1 1 * 2020')
  await add('yearly', '@yearly')
  expect(stored).toEqual(['launch', 'yearly'])
  expect(warnings).toEqual([expect.stringContaining("'launch' has no next time")])
})
