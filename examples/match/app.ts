/**
 * A game for two teams of five. When a match ends, all ten players report the winner
 * at the same time. As soon as a majority agrees, all ten get their points, exactly once.
 *
 *   npx headrace start examples/match/app.ts
 *
 * The data is in a SQLite file, or in the PostgreSQL database that GAME_URL names.
 */
import { accept, command, defineApp, type IdentifyOptions, query, reject, table } from 'headrace'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const schema = `
  create table if not exists seats (
    match_id varchar(64) not null,
    seat integer not null,
    player varchar(64) not null,
    team varchar(4) not null,
    says varchar(4),
    primary key (match_id, seat)
  );
  create table if not exists players (id varchar(64) primary key not null, points bigint not null);
  create index if not exists players_points on players (points desc, id)`

const url = process.env['GAME_URL'] ?? ''
// The PostgreSQL engine is imported only when it is used, because its client library may not be installed.
const game = url === '' ? sqlite('game', { schema }) : (await import('headrace/postgres')).postgres('game', { url, schema })

/** A proxy in front of the app authenticates the caller and sets this header. Make sure that no request can bypass the proxy. */
const identify: IdentifyOptions = {
  headers: ['x-forwarded-user'],
  check: ({ headers: { 'x-forwarded-user': id = '' } }) => (/^[\w.@-]{1,64}$/.test(id) ? { tenant: id, caller: { id } } : null),
}

type Seat = { match_id: string; seat: number; player: string; team: string; says: string | null }
type Player = { id: string; points: number }

const seats = table<Seat>(game, 'seats').key('match_id', 'seat')
const players = table<Player>(game, 'players').key('id')

const id = z.string().min(1).max(64)
const side = z.enum(['red', 'blue'])

/** The number of players who must report the same winner. */
const majority = 6

export const start = command('match.start', {
  summary: 'Start a match. For the matchmaker.',
  input: z
    .object({ match: id, red: z.array(id).length(5), blue: z.array(id).length(5) })
    .refine(({ red, blue }) => new Set([...red, ...blue]).size === 10, 'ten different players'),
  caller: z.object({ id: z.literal('matchmaker') }),
  key: ({ match }) => match,
  tables: { seats },
  async run({ input: { match, red, blue }, tables: { seats } }) {
    if ((await seats.get({ match_id: match, seat: 0 })) !== null) return reject('started-already')

    for (const [seat, player] of [...red, ...blue].entries())
      seats.insert({ match_id: match, seat, player, team: seat < 5 ? 'red' : 'blue' })
    return accept()
  },
})

export const report = command('match.report', {
  summary: 'Say who has won your match.',
  input: z.object({ match: id, winner: side }),
  caller: z.object({ id }),
  key: ({ match }) => match,
  tables: { seats, players },
  async run({ input: { match, winner }, caller, tables: { seats, players } }) {
    const all = await seats.find({ match_id: match })
    const own = all.find(({ player }) => player === caller.id)
    if (own === undefined) return reject('not-your-match')
    if (own.says !== null) return reject('reported-already')

    seats.update({ match_id: match, seat: own.seat }, { says: winner })
    // Each player reports only once, so at most one report of a match completes the majority.
    const votes = all.filter(({ says }) => says === winner).length + 1
    if (votes !== majority) return accept({ rewarded: false })

    for (const { player, team } of all) players.upsert({ id: player, points: team === winner ? 30 : 10 }, { add: ['points'] })
    return accept({ rewarded: true })
  },
})

export const leaderboard = query('leaderboard', {
  summary: 'The ten players with the most points.',
  input: z.object({}),
  tables: { players },
  live: 'public',
  load: (_input, { players }) => players.find({}, { orderBy: { points: 'desc' }, limit: 10 }),
})

export default defineApp({ name: 'match', identify, commands: [start, report], queries: [leaderboard] })
