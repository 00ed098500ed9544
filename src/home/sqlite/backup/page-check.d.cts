/** As a worker it takes urls of files, and answers once: what is wrong with each file, or null. */
export declare const pageCheckFile: string
