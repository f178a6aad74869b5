"""Database servers, environments and other helpers that several folders of tests share."""
