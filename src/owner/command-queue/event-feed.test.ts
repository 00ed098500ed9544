import { expect, it } from 'vitest'
import { commitOf } from '../../../test/support/home/harness.ts'
import { newFolder, openOn } from '../../../test/support/home/sqlite/homes.ts'
import { EventFeed, type EventHome } from './event-feed.ts'

const event = (topic: string, id: number) => ({ topic, key: 'a', id: String(id), headers: '{}', body: '1', at: 1 })

it('finds an event behind the backlog of a blocked topic without reading the backlog, and returns all of it later', async () => {
  const home = await openOn(newFolder(), ['left'])
  const backlog = Array.from({ length: 15_000 }, (_, id) => event('full', id))
  await commitOf(home, { events: [...backlog, event('news', 0)] })
  let read = 0
  const counting: EventHome = {
    skipEvents: home.skipEvents.bind(home),
    deleteEvents: home.deleteEvents.bind(home),
    markEvents: home.markEvents.bind(home),
    async events(limit, after) {
      const events = await home.events(limit, after)
      read += events.length
      return events
    },
  }
  const feed = new EventFeed(counting, new Set(['full', 'news']))
  const drain = async (passedOver: string[]): Promise<string[]> => {
    const ids: string[] = []
    for (let page = await feed.readPage(passedOver); page.hasMore || page.items.length > 0; page = await feed.readPage(passedOver)) {
      ids.push(...page.items.map(({ topic, id }) => `${topic} ${id}`))
      if (page.items.length > 0) await feed.remove(page.items)
    }
    return ids
  }
  expect(await drain(['full'])).toEqual(['news 0'])
  expect(read).toBeLessThan(2_000)
  expect(await drain([])).toEqual(backlog.map(({ id }) => `full ${id}`))
})
