/** The doctor's report: whether all is well, and if not, what is wrong and what to do. */
import type { Finding, Level, Report } from '../../../../link/doctor-report-contract.ts'
import { pluralize } from '../../../../std/text/format.ts'
import { Icon, type IconName } from '../../components/icon.tsx'
import { Loaded, type Tone } from '../../components/states.tsx'
import { get } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { linkTo } from '../../state/route.ts'

const appearances: Readonly<Record<Level, readonly [Tone, IconName]>> = {
  ok: ['good', 'check'],
  info: ['plain', 'info'],
  warn: ['warn', 'alert'],
  unknown: ['warn', 'alert'],
  error: ['bad', 'alert'],
}

/** The page on which an operator can review the problems of each check. */
const pagesByCheck = new Map([
  ...['dead-letters', 'dead-events', 'dead-messages', 'blocked-keys', 'in-doubt', 'parked-sagas'].map(
    (check) => [check, 'attention'] as const,
  ),
  ...['perform', 'perform-paused', 'follow-ups'].map((check) => [check, 'scheduled'] as const),
])

function reviewPageOf({ check, level, details }: Finding): string | undefined {
  if (level === 'ok' || level === 'info') return undefined
  // A key whose command is still being retried has no dead letter yet.
  return details?.['retrying'] === true ? 'commands?status=waiting' : pagesByCheck.get(check)
}

export function Health() {
  const resource = useResource('doctor', 10_000, () => get<Report>('doctor'))
  // An old report must not claim that all is well while the node does not respond.
  return (
    <Loaded resource={resource.error === null ? resource : { ...resource, data: undefined }}>
      {(report) => <Verdict report={report} />}
    </Loaded>
  )
}

function Verdict({ report: { ok, findings } }: { readonly report: Report }) {
  const isProblem = ({ level }: Finding): boolean => level !== 'ok' && level !== 'info'
  const problems = findings.filter(isProblem)
  // Advice on a slow command or an index is no problem yet, but it is what an operator looks for.
  const isShown = (finding: Finding): boolean => isProblem(finding) || ['slow-command', 'missing-index'].includes(finding.check)
  const others = findings.filter((finding) => !isShown(finding))
  const [tone, icon] = appearances[!ok ? 'error' : problems.length > 0 ? 'warn' : 'ok']
  return (
    <section class={`card health ${tone}`}>
      <div class="verdict">
        <span class={`mark ${tone}`}>
          <Icon name={icon} />
        </span>
        <h2 aria-live="polite">{problems.length === 0 ? 'All is well' : pluralize(problems.length, ok ? 'warning' : 'problem')}</h2>
      </div>
      <Findings findings={findings.filter(isShown)} />
      {others.length > 0 && (
        <details>
          <summary>{pluralize(others.length, problems.length === 0 ? 'check' : 'other check')} passed</summary>
          <Findings findings={others} />
        </details>
      )}
    </section>
  )
}

function Findings({ findings }: { readonly findings: readonly Finding[] }) {
  if (findings.length === 0) return null
  return (
    <ul class="findings">
      {findings.map((finding, index) => {
        const { check, level, found, remedy } = finding
        const page = reviewPageOf(finding)
        return (
          <li key={index}>
            <strong class={appearances[level][0]}>{check.replaceAll('-', ' ')}</strong>
            <div>
              {found}
              {remedy !== undefined && page !== 'attention' && <p>{remedy}</p>}
            </div>
            {page !== undefined && (
              <a class="button" href={linkTo(page)} aria-label={`Review ${check.replaceAll('-', ' ')}`}>
                Review <Icon name="forward" />
              </a>
            )}
          </li>
        )
      })}
    </ul>
  )
}
