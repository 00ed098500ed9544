/** The page for a browser without a session. */
import { useState } from 'preact/hooks'
import { shellWord } from '../../std/text/shell-quoting.ts'
import { Code } from './components/code.tsx'
import { Notice } from './components/states.tsx'
import { asApiError, signIn } from './state/api.ts'

export function SignIn({ isLinkStale, hadSession }: { readonly isLinkStale: boolean; readonly hadSession: boolean }) {
  const [secret, setSecret] = useState('')
  const [problem, setProblem] = useState(isLinkStale ? 'This link has expired, or the node has restarted since the link was made.' : null)
  const submit = (event: Event): void => {
    event.preventDefault()
    const refusal = "That is not this node's admin token or key."
    // A header cannot carry other characters, so no token has them.
    if (!/^[ -~]+$/.test(secret.trim())) return setProblem(refusal)
    signIn(secret.trim()).catch((error: unknown) => {
      const { code, message } = asApiError(error)
      setProblem(code === 'admin-refused' ? refusal : message)
    })
  }
  return (
    <main class="sign-in">
      <div class="card">
        <img src="icon.svg" alt="" width="40" height="40" />
        <h1>Sign in to Headrace</h1>
        {problem !== null && <Notice tone="bad">{problem}</Notice>}
        {problem === null && hadSession && (
          <Notice tone="info">Your session has ended. A session lasts 12 hours, or until a node without an admin token restarts.</Notice>
        )}
        <p>Run this command on the node's machine. It opens the console signed in.</p>
        <Code label="the command" text={consoleCommand()} />
        <form onSubmit={submit}>
          <label class="field">
            <span>Or enter the admin token, if the node has one</span>
            <input type="password" autocomplete="off" required value={secret} onInput={(event) => setSecret(event.currentTarget.value)} />
          </label>
          <button type="submit" class="button primary">
            Sign in
          </button>
        </form>
      </div>
    </main>
  )
}

function consoleCommand(): string {
  const address = (location.origin + location.pathname.replace(/\/console\/$/, '')).replace(/^http:\/\/(127\.0\.0\.1|localhost):/, ':')
  return `npx headrace console${address === ':8080' ? '' : ` --url ${/^:\d+$/.test(address) ? address : shellWord(address)}`}`
}
