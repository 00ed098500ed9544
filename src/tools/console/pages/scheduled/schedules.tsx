/** The app's schedules, each with its runs on a strip of 24 hours. */
import type { Agenda } from '../../../../link/follow-up-contract.ts'
import { Card } from '../../components/layout.tsx'
import { Empty } from '../../components/states.tsx'
import { linkTo } from '../../state/route.ts'
import { formatDay, formatHourAndMinute, formatRelative } from '../../format.ts'

const hourMs = 3_600_000
const stripMs = 24 * hourMs
/** The agenda lists at most this many times of a schedule. */
const timesMax = 288

export function Schedules({ schedules, from }: Pick<Agenda, 'schedules'> & { readonly from: number }) {
  const place = (at: number) => ({ left: `${Math.max(0, ((at - from) / stripMs) * 100)}%` })
  const firstHour = new Date(from).setMinutes(0, 0, 0)
  const hours = Array.from({ length: 24 }, (_, index) => firstHour + (index + 1) * hourMs).filter((at) => new Date(at).getHours() % 3 === 0)
  const nextOf = ({ times, nextAt }: Agenda['schedules'][number]): number | null => times[0] ?? nextAt
  const sorted = schedules.toSorted((a, b) => (nextOf(a) ?? Number.MAX_VALUE) - (nextOf(b) ?? Number.MAX_VALUE))
  return (
    <Card title="Schedules" about="Commands that run at fixed times, and their runs in the next 24 hours.">
      {schedules.length === 0 ? (
        <Empty icon="clock" title="This app has no schedules">
          Add them with the option <code>schedules</code> of <code>defineApp</code>.
        </Empty>
      ) : (
        <ul class="schedules">
          {sorted.map((schedule) => {
            const { name, command, cron, timezone, times } = schedule
            const next = nextOf(schedule)
            return (
              <li key={name}>
                <div>
                  <strong>{name}</strong>{' '}
                  <a class="mono" href={linkTo('commands', { command })}>
                    {command}
                  </a>
                  <p>
                    <code>{cron}</code> in {timezone}
                  </p>
                </div>
                <div>
                  <strong>{next === null ? 'No further run' : `${formatDay(next)} ${formatHourAndMinute(next)}`}</strong>
                  {next !== null && (
                    <p>
                      {formatRelative(next)}
                      {clockIn(timezone, next)}
                    </p>
                  )}
                </div>
                <div class="strip" aria-hidden="true">
                  {hours.map((at) => (
                    <span key={at} style={place(at)}>
                      {formatHourAndMinute(at)}
                    </span>
                  ))}
                  {times.map((at) => (
                    <i key={at} style={place(at)} title={formatHourAndMinute(at)} />
                  ))}
                  {times.length >= timesMax && <b style={place(times.at(-1) ?? from)} title="Further runs are not listed." />}
                </div>
              </li>
            )
          })}
        </ul>
      )}
    </Card>
  )
}

/** Adds the time in the schedule's own zone, if the browser's clock shows another time. */
function clockIn(timeZone: string, at: number): string {
  const there = new Date(at).toLocaleTimeString('en-GB', { timeZone, hour: '2-digit', minute: '2-digit' })
  return there === formatHourAndMinute(at) ? '' : `, at ${there} ${timeZone}`
}
