/** The absolute path of `src/process` or `dist/process`. */
export const here: string
