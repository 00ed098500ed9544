import { expect, it } from 'vitest'
import type { Router } from '../router.ts'
import { historyOperations } from './history.ts'
import { Owners } from './owners.ts'

it('names the partitions that a flow and a list of rejections leave out, and does not call the flow complete', async () => {
  const operations = {
    commandStory: async (ref: string) => ({ ref, status: 'committed', position: 2, at: 0 }),
    flowSteps: async () => ({ steps: [], areSendsKnown: true, isCut: false, missingPartitions: [] }),
    rejectedFollowUps: async () => ({ since: 1, kinds: [], followUps: [] }),
  }
  const router = { links: [0, 1].map(() => ({ state: 'owned', operations })) } as unknown as Router
  const agent = historyOperations(new Owners(router, (index) => (index === 1 ? 'It is down.' : null)), () => [])

  expect((await agent.commandStory('bid/default/a')).flow).toMatchObject({ isComplete: false, missingPartitions: [1] })
  expect(await agent.rejectedFollowUps({ limit: 1 })).toMatchObject({ missingPartitions: [1] })
})
