/**
 * Chat rooms. The messages of a room are numbered in the order of their arrival,
 * and each member has a count of unread messages.
 *
 *   npx headrace start examples/chat/app.ts
 *
 * The data is in SQLite files, or in the PostgreSQL database that CHAT_URL names.
 */
import { accept, command, defineApp, type IdentifyOptions, query, reject, table } from 'headrace'
import { sqlite, sqliteQueue } from 'headrace/sqlite'
import { z } from 'zod'

// A member's unread count is `last - seen`. So a message updates only the room's
// row and the author's row, however many members the room has.
const schema = `
  create table if not exists rooms (id varchar(64) primary key not null, last integer not null);
  create table if not exists members (
    room varchar(64) not null,
    person varchar(64) not null,
    seen integer not null,
    primary key (room, person)
  );
  create index if not exists members_person on members (person);
  create table if not exists messages (
    room varchar(64) not null,
    number integer not null,
    author varchar(64) not null,
    text text not null,
    primary key (room, number)
  )`

const url = process.env['CHAT_URL'] ?? ''
// The PostgreSQL engine is imported only when it is used, because its client library may not be installed.
const server = url === '' ? null : await import('headrace/postgres')
const chat = server?.postgres('chat', { url, schema }) ?? sqlite('chat', { schema })
const events = server?.postgresQueue({ url }) ?? sqliteQueue({ file: 'chat-events.sqlite' })

/** A proxy in front of the app authenticates the caller and sets this header. Make sure that no request can bypass the proxy. */
const identify: IdentifyOptions = {
  headers: ['x-forwarded-user'],
  check: ({ headers: { 'x-forwarded-user': id = '' } }) => (/^[\w.@-]{1,64}$/.test(id) ? { tenant: id, caller: { id } } : null),
}

type Room = { id: string; last: number }
type Member = { room: string; person: string; seen: number }
type Message = { room: string; number: number; author: string; text: string }

const rooms = table<Room>(chat, 'rooms').key('id')
const members = table<Member>(chat, 'members').key('room', 'person')
const messages = table<Message>(chat, 'messages').key('room', 'number')

const room = z.string().min(1).max(64)
const person = z.object({ id: z.string() })

/** The first member to join creates the chat room. For a new member, all earlier messages count as read. */
export const join = command('room.join', {
  summary: 'Join a room.',
  input: z.object({ room }),
  caller: person,
  key: ({ room }) => room,
  tables: { rooms, members },
  async run({ input: { room }, caller: { id: person }, tables: { rooms, members } }) {
    const [current, member] = await Promise.all([rooms.get(room), members.get({ room, person })])
    if (current === null) rooms.insert({ id: room, last: 0 })
    if (member === null) members.insert({ room, person, seen: current?.last ?? 0 })
    return accept()
  },
})

export const post = command('message.post', {
  summary: 'Write a message in a room.',
  input: z.object({ room, text: z.string().trim().min(1).max(2_000) }),
  caller: person,
  // The messages of one room are applied in the order of their arrival.
  key: ({ room }) => room,
  tables: { rooms, members, messages },
  async run({ input: { room, text }, caller: { id: author }, tables: { rooms, members, messages } }) {
    const [current, member] = await Promise.all([rooms.get(room), members.get({ room, person: author })])
    if (current === null || member === null) return reject('not-a-member', `Join ${room} first.`)

    const message = { room, number: current.last + 1, author, text }
    messages.insert(message)
    rooms.update(room, { last: message.number })
    // Posting a message marks the room as read for the author.
    members.update({ room, person: author }, { seen: message.number })
    // Another service consumes this event and sends push notifications.
    return accept(message, { emit: [{ topic: 'message.posted', message }] })
  },
})

export const read = command('room.read', {
  summary: 'Say up to which message you have read a room.',
  input: z.object({ room, number: z.int().min(1) }),
  caller: person,
  key: (_input, { caller }) => caller.id,
  tables: { rooms, members },
  async run({ input: { room, number }, caller: { id: person }, tables: { rooms, members } }) {
    const [current, member] = await Promise.all([rooms.get(room), members.get({ room, person })])
    if (current === null || member === null) return accept()
    // A phone may send its read position late or twice, so `seen` only increases. It never exceeds the number of the room's last message.
    if (number > member.seen && number <= current.last) members.update({ room, person }, { seen: number })
    return accept()
  },
})

export const latest = query('room.messages', {
  summary: 'The latest messages of a room, the newest first.',
  input: z.object({ room }),
  caller: person,
  tables: { messages },
  live: 'public',
  async load({ room }, { messages }) {
    const rows = await messages.find({ room }, { orderBy: { number: 'desc' }, limit: 50 })
    return rows.map(({ number, author, text }) => ({ number, author, text }))
  },
})

export const unread = query('rooms.unread', {
  summary: 'Your rooms, and how many messages you have not read in each.',
  input: z.object({}),
  caller: person,
  tables: { rooms, members },
  live: true,
  async load(_input, { rooms, members }, { caller }) {
    const joined = await members.find({ person: caller.id })
    return Promise.all(joined.map(async ({ room, seen }) => ({ room, unread: ((await rooms.get(room))?.last ?? seen) - seen })))
  },
})

export default defineApp({
  name: 'chat',
  identify,
  commands: [join, post, read],
  queries: [latest, unread],
  events: { topics: { 'message.posted': { groups: ['phones'] } }, queue: events },
})
