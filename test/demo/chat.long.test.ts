/**
 * Runs the chat example with many users who post and read concurrently. Then compares the database with the responses
 * that the users received.
 */
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { postgresQueue } from '../../src/entries/postgres.ts'
import { sqliteQueue } from '../../src/entries/sqlite.ts'
import { createQueue } from '../../src/components/queue/index.ts'
import { createRandom } from '../../src/std/random.ts'
import { testSeed as seed } from '../support/random-seed.ts'
import { places, startExample } from './nodes.ts'

const rooms = ['kitchen', 'garden', 'roof']
const people = Array.from({ length: 8 }, (_, n) => `person-${n}`)
const each = 15

interface Message {
  readonly room: string
  readonly number: number
  readonly author: string
  readonly text: string
}

describe.each(places)('the chat example on $engine, with $nodes node(s)$because', (place) => {
  it.skipIf(place.because !== '')("stores all messages in order, and counts each user's unread messages", async () => {
    const chat = await startExample('chat', 'chat', place)
    expect(await chat.send('ann', 'message.post', 'early', { room: 'roof', text: 'hi' })).toMatchObject({ code: 'not-a-member' })
    for (const room of rooms)
      for (const person of people)
        expect(await chat.send(person, 'room.join', `join-${room}`, { room })).toMatchObject({ status: 'committed' })

    // Each user posts messages one at a time, and occasionally marks a chat room as read up to a random existing message.
    const posted: Message[] = []
    const seen = new Map<string, number>()
    const see = (person: string, { room, number }: Message): void =>
      void seen.set(`${person} ${room}`, Math.max(number, seen.get(`${person} ${room}`) ?? 0))
    await Promise.all(
      people.map(async (person) => {
        const random = createRandom(seed).fork(person)
        for (let n = 0; n < each; n++) {
          const { result } = await chat.send(person, 'message.post', `${n}`, { room: random.pick(rooms), text: `${person} says ${n}` })
          posted.push(result as Message)
          see(person, result as Message)
          if (random.chance(0.7)) continue
          const message = random.pick(posted)
          await chat.send(person, 'room.read', `${n}`, { room: message.room, number: message.number })
          see(person, message)
        }
      }),
    )

    // Fill the query cache, and then post one more message to each chat room. A stale cached result would fail the checks below.
    for (const person of people) await chat.query(person, 'rooms.unread')
    for (const room of rooms) {
      await chat.query('person-0', 'room.messages', { room })
      const { result } = await chat.send('person-0', 'message.post', `last-${room}`, { room, text: `person-0 says ${each}` })
      posted.push(result as Message)
      see('person-0', result as Message)
    }

    const rows = (await chat.rows('select room, number, author, text from messages order by room, number')) as unknown as Message[]
    expect(rows, `seed ${seed}`).toEqual(posted.toSorted((a, b) => (a.room < b.room ? -1 : a.room > b.room ? 1 : a.number - b.number)))
    expect(rows).toHaveLength(people.length * each + rooms.length)
    for (const room of rooms) {
      const own = rows.filter((row) => row.room === room)
      expect(own.map(({ number }) => number)).toEqual(own.map((_, place) => place + 1))
      for (const person of people) {
        const numbers = own.filter(({ author }) => author === person).map(({ text }) => Number(text.split(' ').at(-1)))
        expect(numbers, 'in the order in which they were written').toEqual(numbers.toSorted((a, b) => a - b))
      }
      expect(await chat.query('person-0', 'room.messages', { room })).toEqual(
        own
          .slice(-50)
          .reverse()
          .map(({ number, author, text }) => ({ number, author, text })),
      )
    }

    for (const person of people) {
      const unread = (room: string): number =>
        rows.filter((row) => row.room === room && row.number > (seen.get(`${person} ${room}`) ?? 0)).length
      expect(await chat.query(person, 'rooms.unread'), `seed ${seed}`).toEqual(
        rooms.toSorted().map((room) => ({ room, unread: unread(room) })),
      )
    }

    // A consumer that pushes messages to phones must receive every message, in order within each chat room.
    const queue = createQueue({
      engine: chat.place.startsWith('postgres')
        ? postgresQueue({ url: chat.place })
        : sqliteQueue({ file: join(chat.place, 'chat-events.sqlite') }),
    })
    const sent: Message[] = []
    await new Promise<void>((resolve) => {
      void queue.consumer.run<Message>(
        'message.posted',
        async ({ value }) => {
          sent.push(value)
          if (sent.length === rows.length) resolve()
        },
        { group: 'phones' },
      )
    })
    await queue.close()
    for (const room of rooms) expect(sent.filter((row) => row.room === room)).toEqual(rows.filter((row) => row.room === room))
  })
})
