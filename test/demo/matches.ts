/**
 * Runs the game example, in which the ten players of each match report the result concurrently. Then compares the
 * database with the matches that were played.
 */
import { describe, expect, it } from 'vitest'
import { createRandom } from '../../src/std/random.ts'
import { testSeed as seed } from '../support/random-seed.ts'
import { type Place, startExample } from './nodes.ts'

const players = Array.from({ length: 25 }, (_, n) => `player-${n}`)
const matches = 12

export function playOn(...places: readonly Place[]): void {
  describe.each(places)('the game example on $engine, with $nodes node(s)$because', (place) => {
    it.skipIf(place.because !== '')(
      'rewards the ten players of each match once, although they all report the result concurrently',
      async () => {
        const random = createRandom(seed)
        const game = await startExample('match', 'game', place)
        // Cache the empty leaderboard, so that a stale cached result would fail the check at the end.
        expect(await game.query('anybody', 'leaderboard')).toEqual([])
        /** The points that each player must have at the end. */
        const points = new Map<string, number>()
        const played = Array.from({ length: matches }, (_, n) => {
          const ten = random.shuffle(players).slice(0, 10)
          const winner = random.pick(['red', 'blue'])
          for (const [seat, player] of ten.entries())
            points.set(player, (points.get(player) ?? 0) + (seat < 5 === (winner === 'red') ? 30 : 10))
          return { match: `match-${n}`, ten, winner, loser: winner === 'red' ? 'blue' : 'red' }
        })

        const reports = await Promise.all(
          played.map(async ({ match, ten, winner, loser }) => {
            const teams = { match, red: ten.slice(0, 5), blue: ten.slice(5) }
            expect(await game.send(ten[0] as string, 'match.start', match, teams)).toMatchObject({ code: 'caller-refused' })
            expect(await game.send('matchmaker', 'match.start', match, teams)).toMatchObject({ status: 'committed' })
            expect(await game.send('matchmaker', 'match.start', `${match}-again`, teams)).toMatchObject({ code: 'started-already' })
            // Two of the ten players report the wrong winner. Every player reports twice with different ids, and also resends the
            // first report.
            const report = (id: string) =>
              ten.map((player, seat) =>
                game.send(player, 'match.report', `${match}-${id}`, { match, winner: seat % 5 === 0 ? loser : winner }),
              )
            return Promise.all([...report('one'), ...report('two'), ...report('one')])
          }),
        )
        for (const responses of reports) {
          const [one, two, again] = [responses.slice(0, 10), responses.slice(10, 20), responses.slice(20)]
          expect(again, `seed ${seed}`).toEqual(one)
          const results = [...one, ...two].map(({ code, result }) => code ?? (result as { rewarded: boolean }).rewarded)
          expect(results.filter((result) => result === true)).toHaveLength(1)
          expect(results.filter((result) => result === 'reported-already')).toHaveLength(10)
        }
        expect(await game.send('nobody', 'match.report', '1', { match: 'match-0', winner: 'red' })).toMatchObject({
          code: 'not-your-match',
        })

        const rows = (await game.rows('select id, points from players')).map(({ id, points }) => [id, Number(points)] as const)
        expect(new Map(rows), `seed ${seed}`).toEqual(points)
        expect(rows.reduce((sum, [, own]) => sum + own, 0)).toBe(matches * (5 * 30 + 5 * 10))
        const best = rows
          .map(([id, points]) => ({ id, points }))
          .sort((a, b) => b.points - a.points || (String(a.id) < String(b.id) ? -1 : 1))
        expect(await game.query('anybody', 'leaderboard')).toEqual(best.slice(0, 10))
      },
    )
  })
}
